package fsm

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestArbiter: an arbiter comes and goes, and no group knows of it.
func TestArbiter(t *testing.T) {
	before := openGroup(t)
	z := Node{ID: "z", Name: "third", Group: NoGroup, Peer: "z:7400", Protocol: Protocol}
	s, res := play(t, before, TokenPut{Token{ID: "u", Uses: 1}}, Join{z, "u"})
	if !res.OK || !s.Nodes["z"].IsArbiter() {
		t.Fatalf("%+v", res)
	}
	if d := cmp.Diff(before.Groups, s.Groups); d != "" {
		t.Errorf("its join changed a group:\n%s", d)
	}
	if slices.ContainsFunc(append(s.Members(0), s.Servers()...), Node.IsArbiter) || len(s.Servers()) != 3 {
		t.Errorf("it counts as a server: %v", s.Servers())
	}
	for name, c := range map[string]Command{
		"a lease":    GrantLease{Group: 0, Prev: ep(1), Holder: "z", Instance: "i", SyncSet: NewSyncSet(0)},
		"a vote":     SyncPropose{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, "z")},
		"a claim":    Claim{0, "z"},
		"a group":    NodePut{with(z, func(n *Node) { n.Group = 0 })},
		"parameters": ParametersPut{Scope: NodeScope("z"), Parameters: Parameters{Values: map[string]string{"work_mem": "1MB"}}},
		"a primary":  opTo("z", false),
	} {
		if _, res := play(t, s, c); res.OK {
			t.Errorf("it was given %s", name)
		}
	}
	s, res = play(t, s, NodeRemove{Node: "z"})
	if !res.OK || s.Removed["z"] != "third" {
		t.Errorf("removal: %+v", res)
	}
	if d := cmp.Diff(before.Groups, s.Groups); d != "" {
		t.Errorf("its removal changed a group:\n%s", d)
	}
}
