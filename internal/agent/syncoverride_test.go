package agent

import (
	"context"
	"testing"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestPendingOverrideIsRecordedBeforeRelease(t *testing.T) {
	for _, tc := range []struct {
		name              string
		submitErr         error
		records, releases int
	}{
		{"a leader answers", nil, 1, 1},
		{"no leader answers", errSilent, 1, 0},
	} {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.hooks["submit-sync_overridden"] = func(context.Context) error { return tc.submitErr }
		}, func(b *fixture) {
			epoch := epochN(7) // The running loop holds another epoch, and leaves this override alone.
			b.agent.overrides.pending.Store(&epoch)
			err := b.agent.releaser.release(context.Background(), 0, epoch, fsm.Reason{})
			isPending := b.agent.overrides.isPending(epoch)
			records, releases := b.count("submit-sync_overridden"), b.count("submit-release")
			if records != tc.records || releases != tc.releases || isPending != (tc.submitErr != nil) {
				t.Errorf("%s: %v, %d records, %d releases, pending %v", tc.name, err, records, releases, isPending)
			}
		})
	}
}

func TestOverrideThatWasUndoneUnseenIsRecorded(t *testing.T) {
	var view decide.View
	view.Sentinel.Primary, view.Sentinel.Epoch = true, epochN(7)
	var overrides syncOverrideTracker
	for i, step := range []struct {
		resets    uint64
		isPending bool
	}{{0, false}, {1, true}, {1, false}, {0, false}, {1, false}, {2, true}} {
		overrides.pending.Store(nil)
		overrides.noticeResets(step.resets, view.Sentinel)
		if overrides.isPending(epochN(7)) != step.isPending {
			t.Errorf("step %d, after %d resets: want pending %v", i, step.resets, step.isPending)
		}
	}
}
