package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestWinnerFinishesReplayOrReleasesLease checks that the winner of an election is configured as primary, unblocks its
// replay, and is promoted. If replay ends before the LSN that won the election, the node releases the lease.
func TestWinnerFinishesReplayOrReleasesLease(t *testing.T) {
	for name, ends := range map[string]fsm.LSN{"intact": 100, "damaged": 70} {
		t.Run(name, func(t *testing.T) {
			withAgent(t, "b", asStandby, func(b *fixture) {
				time.Sleep(time.Second)
				b.update(func() {
					grantLeaseToB(b)
					b.obs.PG.ReplayComplete, b.obs.PG.LSN, b.obs.PG.ReplayObstacle = false, 50, "a session reads"
					b.hooks["unblock-replay"] = func(context.Context) error {
						b.mu.Lock()
						defer b.mu.Unlock()
						b.obs.PG.ReplayComplete, b.obs.PG.LSN, b.obs.PG.ReplayObstacle = true, ends, ""
						return nil
					}
					b.updateGroup(func(g *fsm.Group) { g.Grants[2].ElectedLSN, g.Grants[2].From = 100, epochN(1) })
				})
				time.Sleep(500 * time.Millisecond)
				want := []string{"configure closed", "unblock-replay", "promote 1.2"}
				if ends < 100 {
					want = []string{
						"configure closed", "unblock-replay", "flushed", "refuse-epoch 1.2",
						"submit-release",
					}
				}
				b.assertOrder(want...)
				if promoted := slices.Contains(b.calls, "promote 1.2"); promoted != (ends == 100) {
					b.t.Errorf("promoted: %t", promoted)
				}
			})
		})
	}
}

// TestRefusedPromotionReleasesLease checks that a node whose promotion is refused makes its sentinel refuse the epoch,
// and then releases the lease. The node becomes ineligible, unless an earlier agent had already refused the epoch.
func TestRefusedPromotionReleasesLease(t *testing.T) {
	refuse := func(err error) func(*fixture) {
		return func(b *fixture) {
			b.hooks["promote"] = func(context.Context) error { return fmt.Errorf("%w: exit status 1", err) }
		}
	}
	for _, tc := range []struct {
		name     string
		prepare  func(*fixture)
		promotes bool
		obstacle string
	}{
		{"hook", func(b *fixture) { b.agent.promoter.hooks = refusingHooks{} }, false, "exit status 1"},
		{"watchdog", refuse(ErrIneligible), true, "exit status 1"},
		{"epoch already refused", refuse(ErrEpochRefused), true, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withAgent(t, "b", asStandby, func(b *fixture) {
				time.Sleep(time.Second)
				b.update(func() { tc.prepare(b) })
				b.update(func() { grantLeaseToB(b) })
				time.Sleep(50 * time.Millisecond)
				b.assertOrder("refuse-epoch 1.2", "submit-release")
				if got := b.count("promote") != 0; got != tc.promotes {
					b.t.Errorf("promoted: %t", got)
				}
				time.Sleep(time.Second)
				why := b.agent.Snapshot().Report.Conditions.Find(fsm.CannotPromote).Args[0]
				if tc.obstacle == "" && why != "" || !strings.Contains(why, tc.obstacle) {
					b.t.Errorf("the obstacle to promotion is %q, want %q", why, tc.obstacle)
				}
			})
		})
	}
}

// refusingHooks refuses every promotion.
type refusingHooks struct{ noHooks }

func (refusingHooks) PrePromote(context.Context, Topology, fsm.Epoch) error {
	return errors.New("hook pre_promote: exit status 1")
}

// TestReleaseAfterRestartDescribesThePrimary covers a restarted node that still has the lease of its previous sentinel,
// and has stopped a standby with an immediate shutdown.
func TestReleaseAfterRestartDescribesThePrimary(t *testing.T) {
	immediate := fsm.ReasonShutDown.With("immediate")
	for _, tc := range []struct {
		leaseInstance    string
		stoppedAsPrimary bool
		want             fsm.ReasonCode
	}{
		{"previous", true, fsm.ReasonStoppedCleanly},
		{"previous", false, ""},
		{"current", true, fsm.ReasonShutDown.Code()},
	} {
		var v decide.View
		v.Instance, v.Sentinel.Exit, v.Local.StoppedAsPrimary = "current", immediate, tc.stoppedAsPrimary
		if got := explainPrimaryExit(v, fsm.Lease{Instance: tc.leaseInstance}); got.Code != tc.want {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}

func TestReleaseAfterRestartRecordsCleanShutdown(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.sentinel, b.obs = decide.Sentinel{}, Observation{}
		b.local.StoppedAsPrimary = true
	}, func(b *fixture) {
		synctest.Wait()
		require.NoError(b.t, b.agent.releaser.release(b.t.Context(), 0, epochN(1), fsm.Quote("why")))
		b.assertOrder("submit-release {Group:0 Epoch:1.1 Reason:why Timeline:0 LSN:0/0 " +
			"StoppedCleanly:true}")
	})
}

func TestNodeIsPromotedOnlyAtItsRecordedAddress(t *testing.T) {
	for address, want := range map[string]string{
		"a:5432": "is recorded for node a", "c:5432": "is not recorded yet", "b:5432": "",
	} {
		withAgent(t, "b", func(b *fixture) {
			asStandby(b)
			for id, n := range b.state.Nodes {
				n.Name, n.Peer, n.Postgres = string(id), string(id)+":7400", string(id)+":5432"
				b.state.Nodes[id] = n
			}
			b.advertised = fsm.Node{ID: "b", Peer: "b:7400", Postgres: address}
		}, func(b *fixture) {
			time.Sleep(time.Second)
			r, err := b.agent.Recruit(context.Background(), epochN(2))
			require.NoError(b.t, err)
			require.Equal(b.t, want == "", r.PromotionObstacle.Code == "", address)
			require.Contains(b.t, r.PromotionObstacle.String(), want)
		})
	}
}
