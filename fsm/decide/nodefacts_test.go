package decide

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestWantedRevision checks that a primary applies new parameters after a standby has, or after a timeout.
func TestWantedRevision(t *testing.T) {
	const old, next = 3, 4
	for _, c := range []struct {
		name   string
		state  fsm.NodeState
		read   uint64
		waited time.Duration
		self   fsm.NodeID
		want   uint64
	}{
		{"the standby has not applied the revision", "streaming", old, 0, "a", old},
		{"the standby has applied the revision", "streaming", next, 0, "a", next},
		{"the wait times out", "streaming", old, 10 * time.Second, "a", next},
		{"the standby is down", "stopped", old, 0, "a", next},
		{"the standby itself", "streaming", old, 0, "b", next},
	} {
		s := fsm.NewState()
		s.Cluster.Parameters = fsm.ClusterParameters{
			Revision: next, Scopes: map[fsm.Scope]fsm.Parameters{fsm.ClusterScope: {Revision: next}},
		}
		s.Nodes["a"] = fsm.Node{ID: "a"}
		s.Nodes["b"] = fsm.Node{ID: "b", Report: fsm.Report{State: c.state, Parameters: c.read}}
		s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "a"}}
		if got := WantedRevision(s, c.self, old, c.waited); got != c.want {
			t.Errorf("%s: revision %d, want %d", c.name, got, c.want)
		}
	}
}

// TestDetached checks that detaching a standby changes only its replication settings. Any other change would make Citus
// sessions reconnect.
func TestDetached(t *testing.T) {
	c := Conf{
		Phase: Open, Sync: fsm.NewSyncSet(1, "b"), Order: []fsm.NodeID{"b"}, Epoch: fsm.Epoch{N: 3}, Upstream: "b",
		Access: "x", ReconnectGeneration: 7, DatabaseCount: 2, HasLogicalSlots: true, Security: "on", Revision: 9,
	}
	want := Conf{
		Phase:  Open,
		Access: "x", ReconnectGeneration: 7, DatabaseCount: 2, HasLogicalSlots: true, Security: "on", Revision: 9,
	}
	got := c.Detached()
	require.True(t, got.Equal(want), "got %+v, want %+v", got, want)
	s := fsm.NewState()
	s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "a"}}
	s.Nodes["a"] = fsm.Node{ID: "a"}
	if got := PrimaryConf(s, "a", c); got.ReconnectGeneration != 7 || got.Revision != 9 {
		t.Errorf("PrimaryConf did not retain the generation and the revision: %+v", got)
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
		"the same server":             {[]fsm.Grant{promoted, adopted(2, true)}, 300, ep(1), Follows},
		"adopted twice":               {[]fsm.Grant{promoted, adopted(2, true), adopted(3, true)}, 300, ep(1), Follows},
		"more WAL than the primary":   {[]fsm.Grant{promoted, adopted(2, true)}, 308, ep(1), Foreign},
		"another timeline 2":          {[]fsm.Grant{promoted, adopted(2, true)}, 200, ep(0), Foreign},
		"a server of unknown history": {[]fsm.Grant{promoted, adopted(2, false)}, 200, ep(1), Foreign},
	} {
		if got, _ := CompareHistory(fsm.Group{Grants: tc.grants}, 2, tc.lsn, tc.lineage); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}

// TestReconnectGeneration checks that the generation changes with every change of primary, but not while a switchover
// pauses clients.
func TestReconnectGeneration(t *testing.T) {
	op := func(kind fsm.OperationKind, phase fsm.OperationPhase) *fsm.Operation {
		return &fsm.Operation{Kind: kind, Phase: phase}
	}
	generation := func(confirmed uint64, op *fsm.Operation) uint64 {
		s := newState(func(g *fsm.Group) { g.Sync.Confirmed, g.Op = ep(confirmed), op })
		s.Groups[1] = fsm.Group{Sync: fsm.SyncState{Confirmed: ep(12)}}
		return ReconnectGeneration(s)
	}
	type step struct {
		confirmed uint64
		op        *fsm.Operation
		want      uint64
	}
	for name, steps := range map[string][]step{
		"a new group": {{0, nil, 11}, {1, nil, 11}, {2, nil, 12}},
		"a failover":  {{3, nil, 13}, {3, op(fsm.Failover, ""), 13}, {4, nil, 14}},
		"a switchover": {
			{3, op(fsm.Switchover, fsm.Check), 13},
			{3, op(fsm.Switchover, fsm.Demote), 13},
			{3, op(fsm.Switchover, fsm.Promote), 13},
			{4, op(fsm.Switchover, fsm.Resume), 13},
			{4, nil, 14},
		},
		"a restart": {
			{3, op(fsm.Restart, fsm.Pause), 13},
			{3, op(fsm.Restart, fsm.Demote), 14},
			{3, op(fsm.Restart, fsm.Promote), 14},
			{4, op(fsm.Restart, fsm.Resume), 14},
			{4, nil, 14},
		},
	} {
		for i, m := range steps {
			if got := generation(m.confirmed, m.op); got != m.want {
				t.Errorf("%s, step %d: got %d, want %d", name, i, got, m.want)
			}
		}
	}
	s := newState()
	s.Cluster.Settings.Citus = false
	if ReconnectGeneration(s) != 0 {
		t.Error("a cluster without Citus has a reconnect generation")
	}
}

func TestCompareHistory(t *testing.T) {
	// Each grant creates a timeline that forks from its parent at the LSN Fork. Timeline 5 was abandoned.
	g := fsm.Group{Grants: []fsm.Grant{
		{Timeline: 1},
		{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 100},
		{Epoch: ep(2), Timeline: 5, Parent: 2, Fork: 150},
		{Epoch: ep(3), Timeline: 3, Parent: 2, Fork: 200},
		{Epoch: ep(4), Timeline: 4, Parent: 3, Fork: 300},
	}}
	again := g
	again.Grants = append(g.Grants[:2:2],
		fsm.Grant{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 120},
		fsm.Grant{Epoch: ep(3), Timeline: 3, Parent: 2, Fork: 150})
	// Timelines 4 and 6 of epochs 3 and 4 were abandoned. The primary of epoch 5 knew neither, and reused the number 4.
	twice := fsm.Group{Grants: []fsm.Grant{
		{Timeline: 2},
		{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 120},
		{Epoch: ep(3), Timeline: 4, Parent: 3, Fork: 150},
		{Epoch: ep(4), Timeline: 6, Parent: 4, Fork: 160},
		{Epoch: ep(5), Timeline: 4, Parent: 3, Fork: 150},
		{Epoch: ep(6), Timeline: 5, Parent: 4, Fork: 400},
	}}
	back := twice // The group returns to timeline 6, whose parent's number was reused.
	back.Grants = append(twice.Grants[:5:5], fsm.Grant{Epoch: ep(6), Timeline: 7, Parent: 6, Fork: 170})
	chosen := twice // An operator chose timeline 6 of epoch 4, and the grant records that epoch.
	chosen.Grants = append(twice.Grants[:5:5], fsm.Grant{Epoch: ep(6), Timeline: 7, Parent: 6, Fork: 170, From: ep(4)})
	trusted := twice // An operator chose timeline 4 of epoch 3, although epoch 5 reused that number.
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
	restored := fsm.Group{Grants: append(twice.Grants[:3:3],
		fsm.Grant{Epoch: fsm.Epoch{Inc: 2, N: 4}, Timeline: 5, Parent: 4, Fork: 400, From: ep(5)})}
	lost := twice // The state was restored from an older snapshot, so the origin of timeline 9 is unknown.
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
		{"abandoned timeline", g, 5, 151, ep(2), Diverged, 0},
		{"abandoned timeline with a higher number than the primary's", g, 5, 160, ep(2), Diverged, 0},
		{"unknown timeline number", g, 8, 1, ep(2), Foreign, 0},
		{"the node's timeline is unknown", g, 0, 0, fsm.Epoch{}, Foreign, 0},
		{"reused number: the newer timeline", again, 3, 400, ep(3), Follows, 400},
		{"reused number: the older timeline", again, 3, 130, ep(2), Foreign, 0},
		{"reused number: on the abandoned timeline", back, 4, 150, ep(5), Foreign, 0},
		{"reused number: on the surviving timeline", back, 4, 160, ep(3), Foreign, 0},
		{"reused number: on a child of the older timeline", twice, 6, 170, ep(4), Foreign, 0},
		{"reused number: on the primary's recorded parent", chosen, 6, 170, ep(4), Follows, 170},
		{"reused number: off the primary's recorded history", chosen, 4, 150, ep(5), Foreign, 0},
		{"reused number: an operator trusted the older timeline", trusted, 4, 150, ep(5), Foreign, 0},
		{"adopted later: on a timeline with a reused number", adoptedLater, 8, 120, ep(2), Foreign, 0},
		{"adopted later: on the timeline before the adoption", adoptedLater, 9, 400, ep(3), Foreign, 0},
		{"sibling timeline whose parent is no longer recorded", forgotten, 4, 160, ep(3), Diverged, 0},
		{"restored state: the number was reused in a lost epoch", restored, 4, 160, ep(3), Foreign, 0},
		{"unknown ancestry, older timeline", lost, 4, 150, ep(3), Foreign, 0},
		{"unknown ancestry, newest timeline", lost, 10, 510, ep(7), Follows, 510},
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
