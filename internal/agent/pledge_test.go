package agent

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestPledge checks a standby's promise to a primary in failsafe mode that it will not become primary.
func TestPledge(t *testing.T) {
	req := decide.PledgeRequest{Group: 0, Holder: "a", Epoch: epochN(1), Length: 5 * time.Second}
	granted := func(b *fixture) {
		b.update(func() {
			b.updateGroup(func(g *fsm.Group) {
				g.Epoch, g.LastHolder = epochN(2), "b"
				g.Lease = fsm.Lease{Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second}
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
				g.Sync.Sets = append(g.Sync.Sets, fsm.SyncSet{K: 0})
			})
			b.obs.PG.Streaming, b.obs.PG.ReplayComplete, b.obs.Conf.Upstream = false, true, ""
		})
	}
	prepare := func(b *fixture) { asStandby(b); enableFailsafe(b); b.sinceLeaderContact = time.Minute }

	t.Run("delays promotion", func(t *testing.T) {
		withAgent(t, "b", prepare, func(b *fixture) {
			time.Sleep(time.Second)
			require.NoError(b.t, b.agent.Pledge(context.Background(), req))
			b.assertOrder("set-pledge 5s")
			if _, err := b.agent.Recruit(context.Background(), epochN(2)); err == nil ||
				!strings.Contains(err.Error(), "promised a primary") {
				b.t.Errorf("recruited: %v", err)
			}
			at := time.Since(b.began)
			granted(b)
			time.Sleep(4900 * time.Millisecond)
			if n := b.count("promote"); n != 0 {
				b.t.Fatalf("promoted %d times within its pledge", n)
			}
			time.Sleep(time.Second)
			b.assertOrder("set-pledge 5s", "promote")
			b.assertOrder("set-pledge 5s", "set-pledge 0s")
			b.mu.Lock()
			defer b.mu.Unlock()
			if took := b.callTimes["promote"][0] - at; took < 5*time.Second || took > 5300*time.Millisecond {
				b.t.Errorf("promoted after %s", took)
			}
		})
	})

	t.Run("delays promotion after a restart", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) { prepare(b); b.local.Pledge = 5 * time.Second }, func(b *fixture) {
			granted(b)
			time.Sleep(4900 * time.Millisecond)
			if n := b.count("promote"); n != 0 {
				b.t.Fatalf("promoted %d times", n)
			}
			time.Sleep(time.Second)
			b.assertOrder("promote")
		})
	})

	t.Run("is refused during a promotion", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) { prepare(b); b.hooks["promote"] = hang }, func(b *fixture) {
			time.Sleep(time.Second)
			granted(b)
			time.Sleep(time.Second)
			b.assertOrder("promote")
			if err := b.agent.Pledge(context.Background(), decide.PledgeRequest{
				Group: 0, Holder: "a", Epoch: epochN(2), Length: time.Second,
			}); err == nil || !strings.Contains(err.Error(), "promoted") {
				b.t.Errorf("got %v, want a refusal", err)
			}
		})
	})

	t.Run("is refused unless it can be stored", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) {
			prepare(b)
			b.hooks["set-pledge"] = func(context.Context) error { return errors.New("disk full") }
		}, func(b *fixture) {
			time.Sleep(time.Second)
			if err := b.agent.Pledge(context.Background(), req); err == nil ||
				!strings.Contains(err.Error(), "disk full") {
				b.t.Errorf("got %v, want a refusal", err)
			}
		})
	})

	t.Run("is refused while a leader is reachable", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) { prepare(b); b.sinceLeaderContact = 0 }, func(b *fixture) {
			time.Sleep(time.Second)
			if err := b.agent.Pledge(context.Background(), req); err == nil || b.count("set-pledge") != 0 {
				b.t.Errorf("got %v, want a refusal", err)
			}
		})
	})
}
