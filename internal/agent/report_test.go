package agent

import (
	"context"
	"testing"
	"time"

	"matriarch/fsm/decide"
)

// A promoted standby is read-only until its first synchronous commit, and must not be reported as open until then.
func TestPromotingIsNotOpen(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.hooks["promoted"] = func(context.Context) error { time.Sleep(2 * time.Second); return nil }
	}, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() { grantLeaseToB(b); b.obs.Conf.Phase = decide.Open })
		time.Sleep(1900 * time.Millisecond)
		b.mu.Lock()
		defer b.mu.Unlock()
		if r := b.keepalives[len(b.keepalives)-1].Report; r.Role != "primary" || r.Open {
			b.t.Errorf("during the promotion it reports role %s, open %t", r.Role, r.Open)
		}
	})
}
