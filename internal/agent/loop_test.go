package agent

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestIdleAgentOnlyRenewsItsLease(t *testing.T) {
	for _, tc := range []struct {
		self    fsm.NodeID
		prepare func(*fixture)
	}{{"a", func(b *fixture) { asPrimary(b); b.hooks["ensure-roles"] = nil }}, {"b", asStandby}} {
		withAgent(t, tc.self, tc.prepare, func(b *fixture) {
			time.Sleep(2 * time.Second)
			b.mu.Lock()
			b.calls = nil
			b.mu.Unlock()
			time.Sleep(10 * time.Second)
			b.mu.Lock()
			defer b.mu.Unlock()
			for _, c := range b.calls {
				if c != "keepalive" && !strings.HasPrefix(c, "deadline") {
					b.t.Errorf("idle node %s made the call %s", tc.self, c)
				}
			}
			if n := len(b.callTimes["keepalive"]); n < 10 || n > 30 {
				b.t.Errorf("node %s: %d keepalives in 12 s", tc.self, n)
			}
		})
	}
}

// TestStaleStateDoesNotStopPrimary checks that a restarted agent does not act on the old states that it sees while it
// replays the Raft log.
func TestStaleStateDoesNotStopPrimary(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.state = fsm.NewState() }, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.state = startState()
			b.updateGroup(func(g *fsm.Group) { g.Lease, g.Epoch = fsm.Lease{}, fsm.Epoch{} })
		})
		time.Sleep(time.Second)
		b.update(func() { b.state = startState() })
		time.Sleep(10 * time.Second)
		if b.count("stop")+b.count("reset")+b.count("submit-release") > 0 {
			b.t.Fatalf("the agent's restart stopped the primary: %v", b.calls)
		}
	})
}

// TestRestartedAgentWaitsForTheState checks that a restarted agent changes nothing until the Raft leader has answered
// and the agent's state is as new as that answer. An older state may have an outdated synchronous set.
func TestRestartedAgentWaitsForTheState(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.obs.Conf.Sync, b.obs.PG.SlotsOutdated, b.obs.PG.Senders = fsm.NewSyncSet(1, "b"), true, []decide.Sender{
			{Node: "b", Streaming: true},
		}
		b.state.Index = 0 // The leader's answers have index 1.
		b.hooks["slots"] = func(context.Context) error {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.obs.PG.SlotsOutdated = false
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
		b.update(func() { b.updateGroup(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "b")} }) })
		time.Sleep(time.Second)
		b.assertOrder("slots")
		b.mu.Lock()
		defer b.mu.Unlock()
		if !b.obs.Conf.Sync.Has("b") {
			b.t.Errorf("an outdated synchronous set was applied: %+v", b.obs.Conf)
		}
	})
}

func TestAlternatingDecisionsDoNotDisplaceOlderOnes(t *testing.T) {
	now := time.Now()
	history, isAlternating, logged := []Decision{{At: now, Rule: "R150"}}, false, 0
	for i := range 3 * maxDecisions {
		now = now.Add(10 * time.Millisecond)
		d := Decision{At: now, Rule: []string{"R152", "R120"}[i%2]}
		history, isAlternating = appendDecision(history, d, isAlternating)
		if !isAlternating {
			logged++
		}
		require.Equal(t, "R150", history[0].Rule, "%d: %+v", i+1, history)
		require.LessOrEqual(t, len(history), 4, i+1)
		require.True(t, history[len(history)-1] == d, "%d: %+v", i+1, history)
		require.LessOrEqual(t, logged, 3, i+1)
	}
	_, isAlternating = appendDecision(history, Decision{At: now, Rule: "R340"}, isAlternating)
	if isAlternating {
		t.Error("a new decision counts as a repetition")
	}
}

// TestBusyPrimaryIsObservedMoreOften checks that the agent observes a primary twice a second whenever commits may
// depend on the agent.
func TestBusyPrimaryIsObservedMoreOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, tc := range map[string]struct {
			pg   decide.Postgres
			want time.Duration
		}{
			"idle":            {decide.Postgres{Reachable: true}, idleInterval},
			"writing":         {decide.Postgres{Reachable: true, LSN: 4096}, busyInterval},
			"not answering":   {decide.Postgres{}, busyInterval},
			"missing standby": {decide.Postgres{Reachable: true, Senders: []decide.Sender{{}}}, busyInterval},
		} {
			v := decide.View{State: fsm.NewState(), PG: tc.pg, Sentinel: decide.Sentinel{Primary: true}}
			if got := nextRoundIn(v, decide.Plan{}, 0); got+observationLead(v) != tc.want {
				t.Errorf("%s: the next observation is in %s, want %s", name, got, tc.want)
			}
		}
	})
}

func TestNodesObserveInTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := fsm.NewState()
		for id, group := range map[fsm.NodeID]fsm.GroupID{"a": 0, "b": 1, "c": 2, "d": 0, "e": 1, "f": 2, "g": 0} {
			s.Nodes[id] = fsm.Node{ID: id, Group: group}
		}
		for group, holder := range map[fsm.GroupID]fsm.NodeID{0: "d", 1: "b", 2: "f"} {
			s.Groups[group] = fsm.Group{ID: group, Lease: fsm.Lease{Holder: holder}}
		}
		waitOf := func(id fsm.NodeID) time.Duration {
			return nextRoundIn(decide.View{Self: id, State: s}, decide.Plan{}, 0)
		}
		var waits []time.Duration
		for id, n := range s.Nodes {
			wait, primary := waitOf(id), waitOf(s.Groups[n.Group].Lease.Holder)
			require.NotContains(t, waits, wait, "%s observes together with another node", id)
			require.Greater(t, wait, 900*time.Millisecond, "the keepalive of %s has an old observation", id)
			require.GreaterOrEqual(t, wait, primary, "%s observes before its primary", id)
			require.LessOrEqual(t, wait-primary, 20*time.Millisecond, "%s observes long after its primary", id)
			waits = append(waits, wait)
		}
	})
}
