package decide

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// TestRevision: a primary reads other parameters once a standby has, or after a while.
func TestRevision(t *testing.T) {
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
		s.Cluster.Tuning = fsm.Tuning{Revision: next, Scopes: map[fsm.Scope]fsm.Parameters{fsm.EveryServer: {Revision: next}}}
		s.Nodes["a"], s.Nodes["b"] = fsm.Node{ID: "a"}, fsm.Node{ID: "b", Report: fsm.Report{State: c.state, Parameters: c.read}}
		s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "a"}}
		if got := Revision(s, c.self, old, c.waited); got != c.holders {
			t.Errorf("%s: revision %d, want %d", c.name, got, c.holders)
		}
	}
}

// TestDetached: a standby that leaves its primary changes nothing else. Every other change has Citus' sessions connect anew.
func TestDetached(t *testing.T) {
	c := Conf{Phase: Open, Sync: fsm.NewPair(1, "b"), Order: []fsm.NodeID{"b"}, Epoch: fsm.Epoch{N: 3}, Upstream: "b", Access: "x", Links: 7, Spaces: 2, Logical: true, Security: "on", Revision: 9}
	want := Conf{Phase: Open, Access: "x", Links: 7, Spaces: 2, Logical: true, Security: "on", Revision: 9}
	if got := c.Detached(); !got.Equal(want) {
		t.Errorf("%+v", got)
	}
	s := fsm.NewState()
	s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "a"}}
	s.Nodes["a"] = fsm.Node{ID: "a"}
	if got := PrimaryConf(s, "a", c); got.Links != 7 || got.Revision != 9 {
		t.Errorf("a primary that opens: %+v", got)
	}
}
