package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
)

// The winner of an election gets a primary's settings, unblocks its replay, and is promoted. If replay ends before the
// position that won, the node releases the lease.
func TestWinnerFinishesReplayOrReleasesLease(t *testing.T) {
	for name, ends := range map[string]fsm.LSN{"all of it": 100, "damaged": 70} {
		t.Run(name, func(t *testing.T) {
			withAgent(t, "b", asStandby, func(b *fixture) {
				time.Sleep(time.Second)
				b.update(func() {
					grantLeaseToB(b)
					b.obs.PG.ReplayComplete, b.obs.PG.LSN, b.obs.PG.ReplayObstacle = false, 50, "a session reads"
					b.hooks["free"] = func(context.Context) error {
						b.mu.Lock()
						defer b.mu.Unlock()
						b.obs.PG.ReplayComplete, b.obs.PG.LSN, b.obs.PG.ReplayObstacle = true, ends, ""
						return nil
					}
					b.updateGroup(func(g *fsm.Group) { g.Grants[2].ElectedLSN, g.Grants[2].From = 100, epochN(1) })
				})
				time.Sleep(500 * time.Millisecond)
				want := []string{"configure closed", "free replay", "promote 1.2"}
				if ends < 100 {
					want = []string{"configure closed", "free replay", "flushed", "renounce 1.2", "submit-release"}
				}
				b.assertOrder(want...)
				if promoted := slices.Contains(b.calls, "promote 1.2"); promoted != (ends == 100) {
					b.t.Errorf("promoted: %t", promoted)
				}
			})
		})
	}
}

// A node whose promotion is refused makes its sentinel refuse the epoch, and then releases the lease. The node becomes
// ineligible, unless the cause was an epoch that an earlier agent had refused.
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
		unfit    string
	}{
		{"hook", func(b *fixture) { b.agent.promoter.hooks = refusingHooks{} }, false, "exit status 1"},
		{"watchdog", refuse(ErrIneligible), true, "exit status 1"},
		{"spent", refuse(ErrEpochRefused), true, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withAgent(t, "b", asStandby, func(b *fixture) {
				time.Sleep(time.Second)
				b.update(func() { tc.prepare(b) })
				b.update(func() { grantLeaseToB(b) })
				time.Sleep(50 * time.Millisecond)
				b.assertOrder("renounce 1.2", "submit-release")
				if got := b.count("promote") != 0; got != tc.promotes {
					b.t.Errorf("promoted: %t", got)
				}
				time.Sleep(time.Second)
				if why := b.agent.Snapshot().Report.Conditions.Find(fsm.CannotPromote).Args[0]; tc.unfit == "" &&
					why != "" || !strings.Contains(why, tc.unfit) {
					b.t.Errorf("unfit: %q", why)
				}
			})
		})
	}
}

// refusingHooks refuses every promotion.
type refusingHooks struct{ noHooks }
