package decide

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// TestWantedRevision: a primary reads other parameters once a standby has, or after a while.
func TestWantedRevision(t *testing.T) {
	const old, next = 3, 4
	for _, c := range []struct {
		name    string
		state   fsm.NodeState
		read    uint64
		waited  time.Duration
		self    fsm.NodeID
		holders uint64
	}{
		{"the standby has not read it", "streaming", old, 0, "a", old},
		{"the standby has", "streaming", next, 0, "a", next},
		{"it takes too long", "streaming", old, 10 * time.Second, "a", next},
		{"the standby is away", "stopped", old, 0, "a", next},
		{"the standby itself", "streaming", old, 0, "b", next},
	} {
		s := fsm.NewState()
		s.Cluster.Parameters = fsm.ClusterParameters{Revision: next, Scopes: map[fsm.Scope]fsm.Parameters{fsm.ClusterScope: {Revision: next}}}
		s.Nodes["a"], s.Nodes["b"] = fsm.Node{ID: "a"}, fsm.Node{ID: "b", Report: fsm.Report{State: c.state, Parameters: c.read}}
		s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "a"}}
		if got := WantedRevision(s, c.self, old, c.waited); got != c.holders {
			t.Errorf("%s: revision %d, want %d", c.name, got, c.holders)
		}
	}
}

// TestDetached: a standby that leaves its primary changes nothing else. Every other change has Citus' sessions connect anew.
func TestDetached(t *testing.T) {
	c := Conf{Phase: Open, Sync: fsm.NewSyncSet(1, "b"), Order: []fsm.NodeID{"b"}, Epoch: fsm.Epoch{N: 3}, Upstream: "b", Access: "x", ReconnectGeneration: 7, DatabaseCount: 2, HasLogicalSlots: true, Security: "on", Revision: 9}
	want := Conf{Phase: Open, Access: "x", ReconnectGeneration: 7, DatabaseCount: 2, HasLogicalSlots: true, Security: "on", Revision: 9}
	if got := c.Detached(); !got.Equal(want) {
		t.Errorf("%+v", got)
	}
	s := fsm.NewState()
	s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "a"}}
	s.Nodes["a"] = fsm.Node{ID: "a"}
	if got := PrimaryConf(s, "a", c); got.ReconnectGeneration != 7 || got.Revision != 9 {
		t.Errorf("a primary that opens: %+v", got)
	}
}

func TestStandbyFollowsPrimaryThatWasAdoptedAgain(t *testing.T) {
	promoted := fsm.Grant{Epoch: ep(1), Holder: "a", Timeline: 2, Parent: 1, Fork: 100}
	adopted := func(n uint64, continues bool) fsm.Grant {
		return fsm.Grant{
			Epoch: ep(n), Holder: "a", Timeline: 2, Parent: 2, From: ep(n - 1), ElectedLSN: 300,
			ContinuesTimeline: continues,
		}
	}
	for name, tc := range map[string]struct {
		grants  []fsm.Grant
		lsn     fsm.LSN
		lineage fsm.Epoch
		want    Relation
	}{
		"the same server":           {[]fsm.Grant{promoted, adopted(2, true)}, 300, ep(1), Follows},
		"adopted twice":             {[]fsm.Grant{promoted, adopted(2, true), adopted(3, true)}, 300, ep(1), Follows},
		"more WAL than the primary": {[]fsm.Grant{promoted, adopted(2, true)}, 308, ep(1), Foreign},
		"another timeline 2":        {[]fsm.Grant{promoted, adopted(2, true)}, 200, ep(0), Foreign},
		"a server of unknown past":  {[]fsm.Grant{promoted, adopted(2, false)}, 200, ep(1), Foreign},
	} {
		if got, _ := CompareHistory(fsm.Group{Grants: tc.grants}, 2, tc.lsn, tc.lineage); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}

// TestReconnectGeneration: after every change of primary there is another number, and during a switchover's pause there is none.
func TestReconnectGeneration(t *testing.T) {
	op := func(kind fsm.OperationKind, phase fsm.OperationPhase) *fsm.Operation {
		return &fsm.Operation{Kind: kind, Phase: phase}
	}
	links := func(confirmed uint64, op *fsm.Operation) uint64 {
		s := world(func(g *fsm.Group) { g.Sync.Confirmed, g.Op = ep(confirmed), op })
		s.Groups[1] = fsm.Group{Sync: fsm.SyncState{Confirmed: ep(12)}}
		return ReconnectGeneration(s)
	}
	type moment struct {
		confirmed uint64
		op        *fsm.Operation
		want      uint64
	}
	for name, story := range map[string][]moment{
		"a new group":  {{0, nil, 11}, {1, nil, 11}, {2, nil, 12}},
		"a failover":   {{3, nil, 13}, {3, op(fsm.Failover, ""), 13}, {4, nil, 14}},
		"a switchover": {{3, op(fsm.Switchover, fsm.Check), 13}, {3, op(fsm.Switchover, fsm.Demote), 13}, {3, op(fsm.Switchover, fsm.Promote), 13}, {4, op(fsm.Switchover, fsm.Resume), 13}, {4, nil, 14}},
		"a restart":    {{3, op(fsm.Restart, fsm.Pause), 13}, {3, op(fsm.Restart, fsm.Demote), 14}, {3, op(fsm.Restart, fsm.Promote), 14}, {4, op(fsm.Restart, fsm.Resume), 14}, {4, nil, 14}},
	} {
		for i, m := range story {
			if got := links(m.confirmed, m.op); got != m.want {
				t.Errorf("%s, moment %d: %d, want %d", name, i, got, m.want)
			}
		}
	}
	s := world()
	if ShouldReconnect(s, time.Second) || !ShouldReconnect(s, 5*time.Second) {
		t.Error("sessions connect anew to all groups while a failover is under way, or never")
	}
	if !ShouldReconnect(world(func(g *fsm.Group) { g.Op = op(fsm.Switchover, fsm.Check) }), 0) {
		t.Error("a former primary can be primary again before sessions have let go of it")
	}
	s.Cluster.Settings.Citus = false
	if ReconnectGeneration(s) != 0 {
		t.Error("a formation without Citus has nothing to forget")
	}
}

func TestRelate(t *testing.T) {
	// 1 -100-> 2 (e1) -200-> 3 (e3); 2 -150-> 5 (e2, dead); 3 -300-> 4 (e4, adopted nothing)
	g := fsm.Group{Grants: []fsm.Grant{
		{Timeline: 1},
		{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 100},
		{Epoch: ep(2), Timeline: 5, Parent: 2, Fork: 150},
		{Epoch: ep(3), Timeline: 3, Parent: 2, Fork: 200},
		{Epoch: ep(4), Timeline: 4, Parent: 3, Fork: 300},
	}}
	again := g
	again.Grants = append(g.Grants[:2:2], fsm.Grant{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 120}, fsm.Grant{Epoch: ep(3), Timeline: 3, Parent: 2, Fork: 150})
	// 3 (e2) -150-> 4 (e3, dead) -160-> 6 (e4, dead); 3 (e2) -150-> 4 (e5) -400-> 5 (e6), as one who knew neither made it
	twice := fsm.Group{Grants: []fsm.Grant{
		{Timeline: 2},
		{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 120},
		{Epoch: ep(3), Timeline: 4, Parent: 3, Fork: 150},
		{Epoch: ep(4), Timeline: 6, Parent: 4, Fork: 160},
		{Epoch: ep(5), Timeline: 4, Parent: 3, Fork: 150},
		{Epoch: ep(6), Timeline: 5, Parent: 4, Fork: 400},
	}}
	back := twice // to the branch whose number was made again meanwhile
	back.Grants = append(twice.Grants[:5:5], fsm.Grant{Epoch: ep(6), Timeline: 7, Parent: 6, Fork: 170})
	chosen := twice // by an operator: 6 (e4) had been left out of 4 (e3), whose number was made again
	chosen.Grants = append(twice.Grants[:5:5], fsm.Grant{Epoch: ep(6), Timeline: 7, Parent: 6, Fork: 170, From: ep(4)})
	trusted := twice // by an operator, who was to know: 4 (e3), though another made that number later
	trusted.Grants = append(twice.Grants[:5:5], fsm.Grant{Epoch: ep(6), Timeline: 5, Parent: 4, Fork: 155, From: ep(3)})
	adoptedLater := fsm.Group{Grants: []fsm.Grant{
		{Timeline: 7},
		{Epoch: ep(1), Timeline: 8, Parent: 7, Fork: 100},
		{Epoch: ep(2), Timeline: 8, Parent: 7, Fork: 100},
		{Epoch: ep(3), Timeline: 9, Parent: 8, Fork: 300, From: ep(1)},
		{Epoch: ep(4), Timeline: 9, Parent: 9},
		{Epoch: ep(5), Timeline: 10, Parent: 9, Fork: 500},
	}}
	forgotten := fsm.Group{Grants: []fsm.Grant{
		{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 120},
		{Epoch: ep(3), Timeline: 4, Parent: 3, Fork: 150},
		{Epoch: ep(4), Timeline: 5, Parent: 3, Fork: 150},
	}}
	restored := fsm.Group{Grants: append(twice.Grants[:3:3], fsm.Grant{Epoch: fsm.Epoch{Inc: 2, N: 4}, Timeline: 5, Parent: 4, Fork: 400, From: ep(5)})}
	lost := twice // restored from an older snapshot: nobody knows what 9 came from
	lost.Grants = append(twice.Grants[:3:3], fsm.Grant{Epoch: ep(7), Timeline: 10, Parent: 9, Fork: 500})
	unrecorded := g
	unrecorded.Grants = append(g.Grants[:4:4], fsm.Grant{Epoch: ep(4)})
	adopted := fsm.Group{Grants: []fsm.Grant{{Timeline: 9}, {Epoch: ep(1), Timeline: 9, Parent: 9}}}
	for _, tc := range []struct {
		name string
		g    fsm.Group
		tl   fsm.Timeline
		lsn  fsm.LSN
		e    fsm.Epoch
		rel  Relation
		fork fsm.LSN
	}{
		{"same timeline", g, 4, 999, ep(4), Follows, 999},
		{"same number, other epoch", g, 4, 310, ep(2), Foreign, 0},
		{"parent, before the fork", g, 3, 299, ep(3), Follows, 300},
		{"parent, at the fork", g, 3, 300, ep(3), Follows, 300},
		{"parent, after the fork", g, 3, 301, ep(3), Diverged, 300},
		{"parent's number, other epoch", g, 3, 250, ep(2), Foreign, 0},
		{"grandparent, before", g, 2, 200, ep(1), Follows, 200},
		{"grandparent, after", g, 2, 201, ep(1), Diverged, 200},
		{"first timeline, before", g, 1, 100, fsm.Epoch{}, Follows, 100},
		{"first timeline, after", g, 1, 101, fsm.Epoch{}, Diverged, 100},
		{"dead branch", g, 5, 151, ep(2), Diverged, 0},
		{"dead branch by a longer number than the primary's", g, 5, 160, ep(2), Diverged, 0},
		{"number nobody made", g, 8, 1, ep(2), Foreign, 0},
		{"nothing known here", g, 0, 0, fsm.Epoch{}, Foreign, 0},
		{"number made twice: the newer", again, 3, 400, ep(3), Follows, 400},
		{"number made twice: the older", again, 3, 130, ep(2), Foreign, 0},
		{"number made twice: on the branch that did not live", back, 4, 150, ep(5), Foreign, 0},
		{"number made twice: on the branch that lived", back, 4, 160, ep(3), Foreign, 0},
		{"number made twice: below", twice, 6, 170, ep(4), Foreign, 0},
		{"number made twice: the primary's way is the older, by its record", chosen, 6, 170, ep(4), Follows, 170},
		{"number made twice: beside the way that its record tells", chosen, 4, 150, ep(5), Foreign, 0},
		{"number made twice: the older was trusted", trusted, 4, 150, ep(5), Foreign, 0},
		{"adopted since, on a branch that its number hides", adoptedLater, 8, 120, ep(2), Foreign, 0},
		{"adopted since, before it", adoptedLater, 9, 400, ep(3), Foreign, 0},
		{"beside, and where both come from is forgotten", forgotten, 4, 160, ep(3), Diverged, 0},
		{"restored: the dead branch of a number that was made again in what is lost", restored, 4, 160, ep(3), Foreign, 0},
		{"the way back is not known", lost, 4, 150, ep(3), Foreign, 0},
		{"the way back is not known, newest", lost, 10, 510, ep(7), Follows, 510},
		{"no timeline of its own yet", unrecorded, 0, 0, ep(4), Foreign, 0},
		{"promotion not recorded yet", unrecorded, 3, 10, ep(3), Foreign, 0},
		{"no grant", fsm.Group{}, 1, 1, fsm.Epoch{}, Foreign, 0},
		{"adopted", adopted, 9, 5, ep(1), Follows, 5},
	} {
		rel, fork := CompareHistory(tc.g, tc.tl, tc.lsn, tc.e)
		if rel != tc.rel || fork != tc.fork {
			t.Errorf("%s: %s %v, want %s %v", tc.name, rel, fork, tc.rel, tc.fork)
		}
	}
}
