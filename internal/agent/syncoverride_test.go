package agent

import (
	"context"
	"testing"
)

func TestPendingOverrideIsRecordedBeforeRelease(t *testing.T) {
	for _, tc := range []struct {
		name              string
		gate              int
		submitErr         error
		records, releases int
	}{
		{"a leader answers", 2, nil, 1, 1},
		{"no leader answers", 2, errSilent, 1, 0},
		{"version 1 does not have the command", 1, nil, 0, 1},
	} {
		inBed(t, "a", func(b *bed) {
			primaryBed(b)
			b.state.Cluster.Gate = tc.gate
			b.hooks["submit-sync_overridden"] = func(context.Context) error { return tc.submitErr }
		}, func(b *bed) {
			epoch := ep(7) // The running loop holds another epoch, and leaves this override alone.
			b.agent.unrecordedOverride.Store(&epoch)
			err := b.agent.release(context.Background(), Roster{}, epoch, "")
			isPending := b.agent.hasUnrecordedOverride(epoch)
			records, releases := b.count("submit-sync_overridden"), b.count("submit-release")
			if records != tc.records || releases != tc.releases || isPending != (tc.submitErr != nil) {
				t.Errorf("%s: %v, %d records, %d releases, pending %v", tc.name, err, records, releases, isPending)
			}
		})
	}
}
