package decide

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"matriarch/fsm"
)

// newTwoSites returns a cluster of three groups. The members m0 to m2 are their primaries, and b0 and b1 are at the
// standby site. All WAL is on timeline 1.
func newTwoSites() *fsm.State {
	s, epoch := fsm.NewState(), fsm.Epoch{Inc: 1, N: 1}
	s.Cluster.Settings = fsm.DefaultSettings()
	s.Cluster.Settings.Citus, s.Cluster.ActiveProtocol = true, fsm.Protocol
	for id := range fsm.GroupID(3) {
		primary, standby := fsm.NodeID(fmt.Sprint("m", id)), fsm.NodeID(fmt.Sprint("b", id))
		s.Nodes[primary] = fsm.Node{ID: primary, Group: id}
		if id < 2 {
			s.Nodes[standby] = fsm.Node{ID: standby, Group: id, Site: "b"}
		}
		s.Groups[id] = fsm.Group{
			ID: id, SystemID: string(primary), Epoch: epoch, Lease: fsm.Lease{Holder: primary, Epoch: epoch},
			Grants: []fsm.Grant{{Epoch: epoch, Holder: primary, Timeline: 1}},
		}
	}
	return s
}

func TestSiteFailoverWithoutNewGroup(t *testing.T) {
	at := fsm.WALPosition{Timeline: 1, LSN: 5}
	wal := fsm.StoredWAL{Timeline: 1, Released: 5, End: 9}
	for name, tc := range map[string]struct {
		groups []fsm.GroupID // the groups of the point
		want   []fsm.NodeID
	}{
		"the new group is empty":   {[]fsm.GroupID{0, 1}, []fsm.NodeID{"b0", "b1"}},
		"no worker had shards":     {[]fsm.GroupID{0}, []fsm.NodeID{"b0"}},
		"the new group has shards": {[]fsm.GroupID{0, 1, 2}, nil},
		"a group has been removed": {[]fsm.GroupID{0, 1, 7}, nil},
	} {
		s := newTwoSites()
		s.Cluster.Sites.Hold.Ends = map[fsm.GroupID]fsm.WALPosition{}
		for _, id := range tc.groups {
			s.Cluster.Sites.Hold.Ends[id] = at
		}
		plan, obstacles := PlanSiteFailover(s, map[fsm.NodeID]fsm.StoredWAL{"b0": wal, "b1": wal}, false)
		got := slices.Sorted(maps.Values(plan.Candidates))
		if len(obstacles) > 0 {
			got = nil
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: candidates %v, obstacles %v; want %v", name, got, obstacles, tc.want)
		}
	}
}

func TestServersOfReplacedSiteAreDisconnected(t *testing.T) {
	s := newTwoSites()
	s.Cluster.Sites = fsm.Sites{Active: "b", Failover: fsm.SiteFailover{Incarnation: 11}}
	s.Groups[1] = fsm.Group{ID: 1, Lease: fsm.Lease{Holder: "b1"}}
	s.Groups[2] = fsm.Group{ID: 2, Lost: true}
	var got []fsm.NodeID
	for _, n := range ReplacedPrimaries(s, "b0") {
		got = append(got, n.ID)
	}
	slices.Sort(got)
	if !slices.Equal(got, []fsm.NodeID{"m1", "m2"}) {
		t.Errorf("got %v, want the former workers", got)
	}
}
