package agent

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestConfirmAfterBeingAlone: commits waited for nobody. Whether they do now does not depend on what this agent has seen.
func TestConfirmAfterBeingAlone(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.obs.PG.Senders = []decide.Sender{{Node: "b", Streaming: true}}
		b.updateGroup(func(g *fsm.Group) { g.Sync.Pairs = []fsm.Pair{{}, fsm.NewPair(1, "b")} })
		b.hooks["arm"] = func(ctx context.Context) error { // a long checkpoint
			if time.Since(b.began) > 5*time.Second {
				return nil
			}
			return hang(ctx)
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

// TestRestartedAgentWaitsForTheState: its copy may have a synchronous set of the past. It touches nothing before the leader has answered, and
// the state is as new as that answer.
func TestRestartedAgentWaitsForTheState(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.obs.Conf.Sync, b.obs.PG.SlotsWrong, b.obs.PG.Senders = fsm.NewPair(1, "b"), true, []decide.Sender{{Node: "b", Streaming: true}}
		b.state.Index = 0 // the answers are of 1
		b.hooks["slots"] = func(context.Context) error {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.obs.PG.SlotsWrong = false
			return nil
		}
	}, func(b *fixture) {
		time.Sleep(3 * time.Second)
		b.mu.Lock()
		for _, c := range b.calls {
			if c != "keepalive" && !strings.HasPrefix(c, "deadline") {
				b.t.Errorf("with an old state: %s", c)
			}
		}
		b.mu.Unlock()
		b.update(func() { b.updateGroup(func(g *fsm.Group) { g.Sync.Pairs = []fsm.Pair{fsm.NewPair(1, "b")} }) })
		time.Sleep(time.Second)
		b.assertOrder("slots")
		b.mu.Lock()
		defer b.mu.Unlock()
		if !b.obs.Conf.Sync.Has("b") {
			b.t.Errorf("a synchronous set of the past: %+v", b.obs.Conf)
		}
	})
}

// TestWinnerReplays: with its Grant a standby gets the settings of a primary, what holds up its replay is ended, and then it promotes. Where replay
// does not lead to what it answered, it gives the lease back.
func TestWinnerReplays(t *testing.T) {
	for name, ends := range map[string]fsm.LSN{"all of it": 100, "damaged": 70} {
		t.Run(name, func(t *testing.T) {
			withAgent(t, "b", asStandby, func(b *fixture) {
				time.Sleep(time.Second)
				b.update(func() {
					grantLeaseToB(b)
					b.obs.PG.Settled, b.obs.PG.LSN, b.obs.PG.Waits = false, 50, "a session reads"
					b.hooks["free"] = func(context.Context) error {
						b.mu.Lock()
						defer b.mu.Unlock()
						b.obs.PG.Settled, b.obs.PG.LSN, b.obs.PG.Waits = true, ends, ""
						return nil
					}
					b.updateGroup(func(g *fsm.Group) { g.Grants[2].Stood, g.Grants[2].From = 100, epochN(1) })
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
