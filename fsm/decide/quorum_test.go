package decide

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
	"matriarch/test/harness/fsmtest"
)

// groupModel models a group of up to six nodes, in which each PostgreSQL server is a list of commits. It uses the real
// state machine and the real rules.
type groupModel struct {
	t         *rapid.T
	s         *fsm.State
	ids       []fsm.NodeID
	logs      map[fsm.NodeID][]int // The commits on each node's disk, in order.
	lineage   map[fsm.NodeID]fsm.Epoch
	streams   map[fsm.NodeID]bool
	missing   map[fsm.NodeID]time.Duration
	lag       map[fsm.NodeID]int64
	acked     []int
	next      int
	conf      Conf          // The primary's current configuration.
	setsInUse []fsm.SyncSet // The sets that a backend or walsender may still be using.
}

func newGroupModel(t *rapid.T) *groupModel {
	l := &groupModel{
		t: t, s: fsm.NewState(), logs: map[fsm.NodeID][]int{}, lineage: map[fsm.NodeID]fsm.Epoch{},
		streams: map[fsm.NodeID]bool{},
		missing: map[fsm.NodeID]time.Duration{}, lag: map[fsm.NodeID]int64{},
	}
	l.s.Cluster = fsm.Cluster{ID: "x", Incarnation: 1, ActiveProtocol: fsm.Protocol, Settings: fsm.DefaultSettings()}
	for i := range rapid.IntRange(1, 6).Draw(t, "nodes") {
		id := fsm.NodeID(rune('a' + i))
		l.ids = append(l.ids, id)
		l.s.Nodes[id] = fsm.Node{
			ID: id, Name: "n-" + string(id), Peer: string(id) + ":1", Postgres: string(id) + ":2",
			Joined: uint64(i + 1), Tags: fsm.Tags{SyncPriority: i % 3},
			Report: fsm.Report{Flushed: fsm.WALPosition{LSN: 1}},
		}
	}
	l.s.Groups[0] = fsm.Group{
		Mode: fsm.Quorum, ClaimedBy: "a", SystemID: "sys", LastHolder: "a",
		Sync: fsm.SyncState{Sets: []fsm.SyncSet{{}}}, Grants: []fsm.Grant{{Holder: "a", Timeline: 1}},
	}
	l.grant("a", fsm.SyncSet{})
	return l
}

func (l *groupModel) group() fsm.Group      { return l.s.Groups[0] }
func (l *groupModel) holder() fsm.NodeID    { return l.group().Lease.Holder }
func (l *groupModel) bool(name string) bool { return rapid.Bool().Draw(l.t, name) }

func (l *groupModel) apply(c fsm.Command) fsm.Result {
	b, err := fsm.Encode(c, "", time.Unix(0, 0))
	require.NoError(l.t, err)
	next, res := fsm.Apply(l.s, l.s.Index+1, b)
	require.NoError(l.t, fsmtest.CheckInvariants(l.s, next), "%s", b)
	l.s = next
	return res
}

// grant grants the free lease to a node, and promotes that node immediately.
func (l *groupModel) grant(to fsm.NodeID, p fsm.SyncSet) {
	g := l.group()
	grant := fsm.GrantLease{Prev: g.Epoch, Holder: to, Instance: "i", TTL: time.Second, SyncSet: p}
	if res := l.apply(grant); !res.OK {
		l.t.Fatal(res.Reason)
	}
	l.conf, l.setsInUse = Conf{}, nil
	l.configure(Conf{Sync: l.group().Sync.Target(), Epoch: l.group().Epoch})
	l.setsInUse = l.setsInUse[len(l.setsInUse)-1:] // No session predates this configuration.
	l.lineage[to] = l.group().Epoch
	l.streams = map[fsm.NodeID]bool{}
	epoch := l.group().Epoch
	if res := l.apply(fsm.Promoted{Epoch: epoch, Timeline: fsm.Timeline(10 + epoch.N), Parent: 1, Fork: 1}); !res.OK {
		l.t.Fatal(res.Reason)
	}
}

func (l *groupModel) configure(c Conf) {
	l.conf = c
	l.setsInUse = append(l.setsInUse, c.Sync)
}

// passBarrier makes all walsenders use the newest synchronous set. Backends that wait for no standby learn of the new
// set only from the checkpointer.
func (l *groupModel) passBarrier(a ConfirmSync) {
	l.setsInUse = slices.DeleteFunc(l.setsInUse, func(p fsm.SyncSet) bool {
		return !p.Equal(a.Conf.Sync) && (p.K > 0 || a.Arm)
	})
}

// copyTo makes a standby catch up with the primary, and discards its diverged commits.
func (l *groupModel) copyTo(id fsm.NodeID) {
	l.logs[id], l.lineage[id] = slices.Clone(l.logs[l.holder()]), l.lineage[l.holder()]
}

// commit writes a commit on the primary and on random streaming standbys. The commit is acknowledged if it satisfies
// any synchronous set that is still in use.
func (l *groupModel) commit() {
	h := l.holder()
	l.next++
	l.logs[h] = append(l.logs[h], l.next)
	reached := []fsm.NodeID{}
	for _, id := range l.ids {
		if l.streams[id] && l.bool("reaches") {
			l.copyTo(id)
			reached = append(reached, id)
		}
	}
	// Each walsender reloads the configuration at its own time. A walsender releases commits by its own K, but counts
	// every standby that is synchronous in the configuration of that standby's walsender.
	votes := func(id fsm.NodeID) bool {
		return slices.ContainsFunc(l.setsInUse, func(p fsm.SyncSet) bool { return p.Has(id) })
	}
	for _, p := range l.setsInUse {
		n, own := 0, p.K == 0
		for _, id := range l.ids {
			own = own || l.streams[id] && p.Has(id) // A reply from any such standby can release the commit.
		}
		for _, id := range reached {
			if votes(id) {
				n++
			}
		}
		if n >= p.K && own && l.group().IsOpen() {
			l.acked = append(l.acked, l.logs[h]...)
			slices.Sort(l.acked)
			l.acked = slices.Compact(l.acked)
			g := l.group()
			required := g.RequiredStandbys()
			if g.IsStrict() && p.Equal(g.Sync.Target()) && n < required && !g.Sync.IsJoint() && p.K >= required {
				l.t.Fatalf("a strict group acknowledged a commit with %d standbys", n)
			}
			return
		}
	}
}

func (l *groupModel) view() View {
	v := primary(func(v *View) {
		v.Self, v.State, v.Instance, v.Conf = l.holder(), l.s, "i", l.conf
		v.Sentinel.Epoch, v.RolesEnsuredEpoch, v.PG.Senders = l.group().Epoch, l.group().Epoch, nil
		for _, id := range l.ids {
			if id != l.holder() {
				v.PG.Senders = append(v.PG.Senders, Sender{
					Node: id, Streaming: l.streams[id], MissingFor: l.missing[id], Lag: l.lag[id],
				})
			}
		}
	})
	v.Local.Lineage = map[fsm.Timeline]fsm.Epoch{v.PG.Timeline: l.group().Epoch}
	return v
}

// step runs the primary's next action. The agent may exit after each part of the action.
func (l *groupModel) step() {
	switch a := Node(l.view()).Action.(type) {
	case ProposeSync:
		if res := l.apply(fsm.SyncPropose{Epoch: a.Epoch, SyncSet: a.SyncSet, Reason: a.Reason}); !res.OK {
			l.t.Fatalf("refused: %s; %+v in %+v", res.Reason, a.SyncSet, l.group())
		}
	case Configure:
		l.configure(a.Conf)
	case ConfirmSync:
		l.configure(a.Conf)
		if l.bool("ends before the barrier") {
			return
		}
		n := 0
		for _, id := range a.SyncSet.S {
			if l.streams[id] {
				l.copyTo(id)
				n++
			}
		}
		if n < a.SyncSet.K {
			return
		}
		l.passBarrier(a)
		if l.bool("ends before the entry") {
			return
		}
		if l.bool("another change in between") {
			l.changeSetting()
		}
		l.apply(fsm.SyncConfirm{Epoch: a.Epoch, SyncSet: a.SyncSet})
	}
}

func (l *groupModel) changeSetting() {
	c := fsm.GroupSet{}
	switch rapid.IntRange(0, 3).Draw(l.t, "what") {
	case 0:
		mode := rapid.SampledFrom([]fsm.Mode{fsm.Quorum, fsm.On, fsm.Off}).Draw(l.t, "mode")
		c.Values = fsm.SettingValues{"mode": fmt.Sprint(mode)}
	case 1:
		c.Values = fsm.SettingValues{"strict": rapid.SampledFrom([]string{"auto", "true", "false"}).Draw(l.t, "strict")}
	case 2:
		c.Values = fsm.SettingValues{"synchronous_node_count": fmt.Sprint(rapid.IntRange(1, len(l.ids)).Draw(l.t, "k"))}
	case 3:
		c.Values = fsm.SettingValues{"maximum_lag_on_syncnode": fmt.Sprint(rapid.Int64Range(0, 200).Draw(l.t, "lag"))}
	}
	l.apply(c)
}

func (l *groupModel) changeStandby() {
	id := rapid.SampledFrom(l.ids).Draw(l.t, "node")
	if id == l.holder() {
		return
	}
	switch rapid.IntRange(0, 3).Draw(l.t, "what happens") {
	case 0:
		l.streams[id], l.missing[id] = false, time.Duration(rapid.IntRange(0, 3).Draw(l.t, "missing"))*time.Second
	case 1:
		l.streams[id], l.missing[id] = true, 0
		l.copyTo(id)
	case 2:
		n := l.s.Nodes[id]
		n.Tags.NoSync = !n.Tags.NoSync
		l.apply(fsm.NodePut{Node: n})
	case 3:
		l.lag[id] = rapid.Int64Range(0, 400).Draw(l.t, "behind")
	}
}

// best returns the node that the given nodes would elect: the node with the newest timeline, then the most WAL.
func (l *groupModel) best(r []fsm.NodeID) fsm.NodeID {
	return slices.MaxFunc(r, func(a, b fsm.NodeID) int {
		if c := compareEpoch(l.lineage[a], l.lineage[b]); c != 0 {
			return c
		}
		return len(l.logs[a]) - len(l.logs[b])
	})
}

// check fails the test if any election quorum would elect a node that is missing an acknowledged commit.
func (l *groupModel) check() {
	for _, r := range subsets(len(l.ids)) {
		if ok, _ := CheckElectionQuorum(new(fsm.State), l.group(), l.ids, r, false); !ok || len(r) == 0 {
			continue
		}
		w := l.best(r)
		for _, c := range l.acked {
			if !slices.Contains(l.logs[w], c) {
				l.t.Fatalf("quorum %v elects %s, which is missing the acknowledged commit %d: %v; sets %+v, in use %+v",
					r, w, c, l.logs, l.group().Sync, l.setsInUse)
			}
		}
	}
}

// failover ends the lease and elects a new primary, if a random set of nodes is a quorum.
func (l *groupModel) failover() {
	var r []fsm.NodeID
	for _, id := range l.ids {
		if l.bool("recruited") {
			r = append(r, id)
		}
	}
	if ok, _ := CheckElectionQuorum(new(fsm.State), l.group(), l.ids, r, false); !ok || len(r) == 0 {
		return
	}
	w := l.best(r)
	var followers, all []fsm.NodeID
	for _, id := range l.ids {
		if id == w || l.s.Nodes[id].Tags.NoSync {
			continue
		}
		all = append(all, id)
		if slices.Contains(r, id) && l.lineage[id] == l.lineage[w] {
			followers = append(followers, id)
		}
	}
	l.apply(fsm.Expire{Epoch: l.group().Epoch})
	l.grant(w, InitialSyncSet(l.group(), l.s.MinStandbys(l.group(), w), followers, all))
}

// TestModesKeepEveryAcknowledgedCommit checks that no failover loses an acknowledged commit in any replication mode.
// Standbys connect and disconnect, settings change at any time, and the agent may exit between any two steps.
func TestModesKeepEveryAcknowledgedCommit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newGroupModel(t)
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			switch k := rapid.IntRange(0, 15).Draw(t, "step"); {
			case k < 6:
				l.step()
			case k < 10:
				l.commit()
			case k < 13:
				l.changeStandby()
			case k < 15:
				l.changeSetting()
			default:
				l.failover()
			}
			l.check()
		}
	})
}

// TestSyncSetConverges checks that the synchronous set converges to what the settings require once nothing else
// changes.
func TestSyncSetConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newGroupModel(t)
		for range rapid.IntRange(0, 20).Draw(t, "steps") {
			if l.bool("policy") {
				l.changeSetting()
			} else {
				l.changeStandby()
			}
			l.step()
		}
		want := 0
		for _, id := range l.ids {
			l.lag[id], l.missing[id] = 0, 0
			if id == l.holder() {
				continue
			}
			l.streams[id] = true
			if !l.s.Nodes[id].Tags.NoSync {
				want++
			}
		}
		g := l.group()
		for range 60 {
			l.stepUninterrupted()
		}
		p := l.group().Sync.Target()
		stale := slices.ContainsFunc(l.setsInUse, func(a fsm.SyncSet) bool { return !a.Equal(p) })
		switch {
		case g.Mode == fsm.Off:
			want = 0
		case g.IsStrict() && want < g.RequiredStandbys():
			if p.K != g.RequiredStandbys() {
				t.Fatalf("a strict group has the synchronous set %+v", p)
			}
			return
		}
		isStable := !l.group().Sync.IsJoint() && l.group().IsOpen() && !stale
		if len(p.S) != want || p.K != min(g.RequiredStandbys(), want) || !isStable {
			t.Fatalf("settled at %+v with %d standbys, k %d, mode %s, strict %v; acting %+v, rule %+v",
				l.group().Sync, want, g.RequiredStandbys(), g.Mode, g.Strict, l.setsInUse, Node(l.view()))
		}
	})
}

// stepUninterrupted runs the primary's next action without interruption.
func (l *groupModel) stepUninterrupted() {
	switch a := Node(l.view()).Action.(type) {
	case ConfirmSync:
		l.configure(a.Conf)
		n := 0
		for _, id := range a.SyncSet.S {
			if l.streams[id] {
				n++
			}
		}
		if n >= a.SyncSet.K {
			l.passBarrier(a)
			l.apply(fsm.SyncConfirm{Epoch: a.Epoch, SyncSet: a.SyncSet})
		}
	case ProposeSync:
		if res := l.apply(fsm.SyncPropose{Epoch: a.Epoch, SyncSet: a.SyncSet}); !res.OK {
			l.t.Fatal(res.Reason)
		}
	case Configure:
		l.configure(a.Conf)
		l.setsInUse = l.setsInUse[len(l.setsInUse)-1:]
	}
}
