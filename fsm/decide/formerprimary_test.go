package decide

import (
	"testing"

	"matriarch/fsm"
)

func TestReplacedPrimaries(t *testing.T) {
	for _, c := range []struct {
		name         string
		self, holder fsm.NodeID
		role         fsm.ServerRole
		op           *fsm.Operation
		want         int
	}{
		{"replaced", "a", "y", "primary", nil, 1},
		{"still primary", "a", "x", "primary", nil, 0},
		{"no successor yet", "a", "", "primary", nil, 0},
		{"back as a standby", "a", "y", "standby", nil, 0},
		{"stopped for a switchover", "a", "y", "primary", &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Promote}, 0},
		{"of the same group", "y", "y", "primary", nil, 0},
	} {
		s := newState()
		s.Nodes["x"] = fsm.Node{ID: "x", Group: 1, Report: fsm.Report{Role: c.role}}
		s.Nodes["y"] = fsm.Node{ID: "y", Group: 1}
		s.Groups[1] = fsm.Group{ID: 1, Lease: fsm.Lease{Holder: c.holder}, Op: c.op}
		if got := ReplacedPrimaries(s, c.self); len(got) != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

func TestHungServerCountsAsReplacedPrimary(t *testing.T) {
	s := newState()
	s.Nodes["x"] = fsm.Node{ID: "x", Group: 1, Report: fsm.Report{Conditions: fsm.Conditions{fsm.FaultStopped.With()}}}
	s.Nodes["y"] = fsm.Node{ID: "y", Group: 1}
	s.Groups[1] = fsm.Group{ID: 1, Lease: fsm.Lease{Holder: "y"}}
	if got := ReplacedPrimaries(s, "a"); len(got) != 1 {
		t.Errorf("got %v, want the hung server", got)
	}
}
