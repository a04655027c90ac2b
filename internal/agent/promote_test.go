package agent

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestPromotionOrder(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.obs.PG.Streaming, b.obs.PG.ReplayComplete, b.obs.Conf = false, true, decide.Conf{Phase: decide.Closed}
			b.updateGroup(func(g *fsm.Group) {
				g.Epoch, g.LastHolder = epochN(2), "b"
				g.Lease = fsm.Lease{Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second}
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
			})
		})
		time.Sleep(200 * time.Millisecond)
		b.assertOrder("configure closed", "lineage 0=1.2", "deadline 1.2", "promote 1.2", "slots", "promoted",
			"lineage 3=1.2", "submit-promoted")
		b.update(func() {
			b.updateGroup(func(g *fsm.Group) {
				g.Grants[2] = fsm.Grant{Epoch: epochN(2), Holder: "b", Timeline: 3, Parent: 2, Fork: 100}
			})
		})
		time.Sleep(200 * time.Millisecond)
		b.assertOrder("submit-promoted", "configure members", "barrier", "commit 1.2", "submit-sync_confirm")
		if b.count("promote") != 1 {
			b.t.Error("promoted twice")
		}
	})
}

// TestClaimKeepsEpochOfCurrentTimeline checks that a promotion stores the epoch of the current timeline, if that epoch
// is known only from the record of an earlier promotion attempt. The new attempt overwrites that record.
func TestClaimKeepsEpochOfCurrentTimeline(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.obs.PG.Streaming, b.obs.PG.ReplayComplete, b.obs.Conf = false, true, decide.Conf{Phase: decide.Closed}
			b.local.Lineage = map[fsm.Timeline]fsm.Epoch{0: epochN(1)}
			grantLeaseToB(b)
		})
		time.Sleep(200 * time.Millisecond)
		b.assertOrder("lineage 0=1.2 2=1.1", "promote 1.2")
	})
}

// TestConfirmWaitsUntilCommitsAreSynchronous checks that a primary's first synchronous standby is confirmed only after
// commits wait for it. A restarted agent must not assume that they do.
func TestConfirmWaitsUntilCommitsAreSynchronous(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.obs.PG.Senders = []decide.Sender{{Node: "b", Streaming: true}}
		b.updateGroup(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}, fsm.NewSyncSet(1, "b")} })
		b.hooks["arm"] = func(ctx context.Context) error { // This simulates a long checkpoint.
			select {
			case <-time.After(5*time.Second - time.Since(b.began)):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}, func(b *fixture) {
		time.Sleep(4 * time.Second)
		if b.count("barrier")+b.count("submit-sync_confirm") > 0 {
			b.t.Fatalf("confirmed before commits wait: %v", b.calls)
		}
		time.Sleep(4 * time.Second)
		b.assertOrder("arm", "barrier", "submit-sync_confirm")
	})
}

// TestWaitForStandbysEndsAfterOverride lets a user name an unknown standby while a new primary makes its first commit.
func TestWaitForStandbysEndsAfterOverride(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.obs.PG.Senders = nil
		b.updateGroup(func(g *fsm.Group) { g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}}} })
		b.hooks["commit"] = hang
	}, func(b *fixture) {
		time.Sleep(5 * minConfirmWait)
		commits := b.count("commit")
		require.NotZero(b.t, commits)
		b.update(func() { b.obs.Conf.Sync = fsm.NewSyncSet(1, "unknown") })
		time.Sleep(5 * minConfirmWait)
		require.Equal(b.t, commits+1, b.count("commit"), "the setting was not restored: %v", b.calls)
	})
}

// TestWaitForStandbysEndsForAnotherAction checks that a wait for a slow standby goes on, but only until the standby's
// slot is invalidated.
func TestWaitForStandbysEndsForAnotherAction(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.obs.PG.Senders = []decide.Sender{{Node: "b", Streaming: true}}
		b.updateGroup(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}, fsm.NewSyncSet(1, "b")} })
		b.hooks["barrier"], b.hooks["slots"] = hang, hang
	}, func(b *fixture) {
		time.Sleep(2 * minConfirmWait) // The first wait ends, because commits have begun to wait.
		waits := b.count("barrier")
		time.Sleep(5 * minConfirmWait)
		require.NotZero(b.t, waits, "the wait has not gone on")
		require.Equal(b.t, waits, b.count("barrier"), "the wait has not gone on")
		require.Zero(b.t, b.count("slots"), "the wait has not gone on")
		b.update(func() { b.obs.PG.Senders, b.obs.PG.SlotsOutdated = nil, true })
		time.Sleep(minConfirmWait)
		if b.count("slots") == 0 {
			b.t.Errorf("the slot was not created again: %v", b.calls)
		}
	})
}

func TestIncompleteSlotsAreDroppedBeforePromotion(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.updateGroup(func(g *fsm.Group) {
			g.Epoch, g.LastHolder, g.Lease = epochN(2), "b", fsm.Lease{
				Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second,
			}
			g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
		})
		b.obs.PG.ReplayComplete, b.obs.PG.Streaming, b.obs.Conf = true, false, decide.Conf{Phase: decide.Closed}
	}, func(b *fixture) {
		time.Sleep(time.Second)
		synctest.Wait()
		b.assertOrder("drop-unready", "promote", "promoted", "slots", "submit-promoted")
	})
}
