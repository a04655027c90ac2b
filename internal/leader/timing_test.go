package leader

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// timedNode is a node that applies the Raft log of a group with the members a and b. The clocks of the proposers are 20
// s apart.
type timedNode struct {
	stopwatch
	t   *testing.T
	s   *fsm.State
	now time.Time
}

func epoch(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

func (w *timedNode) wait(ms time.Duration) { w.now = w.now.Add(ms * time.Millisecond) }

func (w *timedNode) apply(ms time.Duration, all ...fsm.Command) {
	w.t.Helper()
	for _, c := range all {
		w.wait(ms)
		data, _ := fsm.Encode(c, "", w.now.Add(time.Duration(w.s.Index%2)*20*time.Second))
		next, res := fsm.Apply(w.s, w.s.Index+1, data)
		if !res.OK {
			w.t.Fatalf("%s: %s", c.Kind(), res.Reason)
		}
		w.onApplied(w.now, w.s, next)
		w.s = next
	}
}

func (w *timedNode) ticks(n int) {
	for range n {
		w.apply(500, fsm.Tick{})
	}
}

func (w *timedNode) elect(to fsm.NodeID, n uint64) {
	w.apply(100, fsm.GrantLease{Prev: w.s.Groups[0].Epoch, Holder: to, Instance: "i", TTL: 20 * time.Second},
		fsm.Promoted{Epoch: epoch(n), Timeline: fsm.Timeline(n + 1)}, fsm.SyncConfirm{Epoch: epoch(n)})
}

func (w *timedNode) becomeEstablishedLeader() {
	w.onTermBegin(w.now, time.Time{})
	w.ticks(10)
	w.setSignsOfLife(0, signsOfLife{keepalive: w.now})
}

func TestStopwatch(t *testing.T) {
	revoke := fsm.Revoke{
		Epoch: epoch(1), Early: true, Rule: "C130", Class: decide.ClassHolderDead, SinceKeepalive: time.Second,
	}
	release := fsm.Release{Epoch: epoch(1)}
	for name, x := range map[string]struct {
		lose func(*timedNode)
		want string // want lists the events before the election, which takes 300 ms.
		gap  int64
	}{
		"host lost": {func(w *timedNode) {
			w.becomeEstablishedLeader()
			w.apply(1000, revoke)
			w.onDecision(0, w.now, decide.ClusterPlan{Rule: "C310", Class: decide.ClassNoQuorum})
		}, "0 last_keepalive, 1000 revoked C130, 1000 election_waiting C310", 1300},
		"host lost with the Raft leader": {func(w *timedNode) {
			w.apply(900, fsm.Tick{}) // The new leader commits the old leader's last entry.
			w.onTermBegin(w.now, time.Time{})
			w.apply(1000, revoke)
		}, "0 last_leader_contact, 900 leader_elected, 1900 revoked C130", 2200},
		"host lost with the Raft leader, long after the last renewal": {func(w *timedNode) {
			w.wait(1900)
			lastHeartbeat := w.now
			w.apply(1400, fsm.Tick{})
			w.onTermBegin(w.now, lastHeartbeat)
			w.apply(1000, revoke)
		}, "0 last_leader_contact, 1400 leader_elected, 2400 revoked C130", 2700},
		"Raft leader lost in the middle": {func(w *timedNode) {
			w.apply(500, revoke)
			w.wait(800)
			w.onTermBegin(w.now, time.Time{})
		}, "0 last_keepalive, 1000 revoked C130, 1800 leader_elected", 2100},
		"only the agent lost": {func(w *timedNode) {
			w.becomeEstablishedLeader()
			w.setSignsOfLife(0, signsOfLife{w.now, w.now.Add(18500 * time.Millisecond)})
			w.ticks(40)
			w.apply(0, fsm.Expire{Epoch: epoch(1)})
		}, "0 last_probe C135, 1500 expired", 1800},
		"PostgreSQL crashed": {
			func(w *timedNode) { w.becomeEstablishedLeader(); w.apply(200, release) }, "0 released R115", 300,
		},
		"no majority for a minute": {func(w *timedNode) {
			w.apply(60_000, fsm.Tick{})
			w.onTermBegin(w.now, time.Time{})
			w.apply(100, release)
		}, "no majority, at least, 0 fenced R110, 41500 leader_elected, 41600 released R115", 41900},
		"the standbys stop for a minute": {func(w *timedNode) {
			w.apply(60_000, fsm.Tick{})
			w.onTermBegin(w.now, time.Time{})
			w.apply(100, fsm.Release{Epoch: epoch(1), Reason: fsm.ReasonStandbysStopped.With()})
		}, "no majority, at least, 0 last_leader_contact, 60000 leader_elected, 60100 released R115", 60400},
		"the primary's host returns with the majority": {func(w *timedNode) {
			w.apply(35_000, fsm.Tick{})
			w.onTermBegin(w.now, time.Time{})
			w.apply(1000, fsm.Revoke{
				Epoch: epoch(1), Early: true, Rule: "C125", Reason: fsm.ReasonHolderRebooted.With("a"),
			})
		}, "no majority, at least, 0 last_leader_contact, 35000 leader_elected, 36000 revoked C125", 36300},
		"stopped manually during maintenance": {func(w *timedNode) {
			w.becomeEstablishedLeader()
			during, g := fsm.NewState(), w.s.Groups[0]
			g.Maintenance = &fsm.Maintenance{}
			during.Groups = map[fsm.GroupID]fsm.Group{0: g}
			w.onApplied(w.now, during, w.s)
			w.apply(200, release)
		}, "at least, 0 released R115", 300},
		"lost with the majority": {func(w *timedNode) {
			w.wait(18_000)
			w.ticks(41)
			w.apply(0, fsm.Expire{Epoch: epoch(1)})
		}, "at least, 0 last_keepalive, 20000 expired", 20300},
		"all nodes restarted": {func(w *timedNode) {
			w.applied = nil
			w.apply(1, fsm.Tick{}, fsm.ColdStart{})
			w.onTermBegin(w.now, time.Time{})
			w.apply(1000, revoke)
		}, "no majority, at least, 0 leader_elected, 1000 revoked C130", 1300},
		"this node has just joined": {func(w *timedNode) {
			w.applied = nil
			w.apply(1, fsm.Tick{}, fsm.Tick{})
			w.onTermBegin(w.now, time.Time{})
			w.apply(1000, revoke)
		}, "at least, 0 leader_elected, 1000 revoked C130", 1300},
		"the log is replayed": {func(w *timedNode) { w.applied = nil; w.apply(1, revoke) }, "", 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := &timedNode{t: t, s: fsm.NewState(), now: time.Now()}
			w.apply(1,
				fsm.Bootstrap{
					ClusterID: "c", Incarnation: 1, Settings: fsm.DefaultSettings(),
					Node: fsm.Node{ID: "a", Name: "a", Protocol: fsm.Protocol}, Token: &fsm.Token{ID: "t", Uses: 1},
				},
				fsm.Join{Node: fsm.Node{ID: "b", Name: "b", Peer: "b", Protocol: fsm.Protocol}, Token: "t"},
				fsm.Claim{Node: "a"},
				fsm.Initialised{Node: "a", SystemID: "1", Timeline: 1})
			w.elect("a", 1)
			w.ticks(10)
			x.lose(w)
			w.elect("b", 2)
			c, ok := w.takeTiming(w.s, 0)
			if ok != (x.want != "") {
				t.Fatalf("timed: %v, %+v", ok, c)
			} else if !ok {
				return
			}
			later := fsm.Timing{Steps: []fsm.TimedEvent{{Kind: "of a later leader"}}}
			w.apply(1, c, fsm.RecordTiming{Epoch: c.Epoch, Timing: later})
			recorded := w.s.History[0][len(w.s.History[0])-1].Timing
			var got []string
			if recorded.LostMajority {
				got = append(got, "no majority")
			}
			if recorded.AtLeast {
				got = append(got, "at least")
			}
			for _, m := range recorded.Steps {
				got = append(got, strings.TrimSpace(fmt.Sprint(m.MS, " ", m.Kind, " ", decide.RuleForEvent(m.Event))))
			}
			want := fmt.Sprintf("%s, %d granted C400, %d promoted R210, %d opened R220",
				x.want, x.gap-200, x.gap-100, x.gap)
			if strings.Join(got, ", ") != want {
				t.Errorf("got  %s\nwant %s", strings.Join(got, ", "), want)
			}
		})
	}
}

func TestSwitchoverHasOneLength(t *testing.T) {
	began := time.Now()
	after := func(ms time.Duration) time.Time { return began.Add(ms * time.Millisecond) }
	var change primaryChange
	change.add(began, fsm.Event{Kind: fsm.EventClientsPaused})
	change.add(after(1400), fsm.Event{Kind: fsm.EventOpened})
	require.Equal(t, after(1597), change.findEndOfPause(after(2057), fsm.Operation{PausedMS: 1597}))
	require.Equal(t, after(2057), change.findEndOfPause(after(2057), fsm.Operation{PausedMS: 300}), "a partial pause")
}

func TestProbesDoNotFloodTheDecisions(t *testing.T) {
	var past []Decision
	for class := range strings.FieldsSeq(strings.Repeat("held probing ", 80) + "holder_dead") {
		past = appendDecision(past, Decision{Class: fsm.RuleClass(class)})
	}
	require.Len(t, past, 4)
	require.Equal(t, decide.ClassHolderDead, past[3].Class)
}
