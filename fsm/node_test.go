package fsm

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestArbiter checks that an arbiter joins and leaves without affecting any group.
func TestArbiter(t *testing.T) {
	before := openGroup(t)
	z := Node{ID: "z", Name: "third", Group: NoGroup, Peer: "z:7400", Protocol: Protocol}
	s, res := applyAll(t, before, TokenPut{Token{ID: "u", Uses: 1}}, Join{z, "u"})
	if !res.OK || !s.Nodes["z"].IsArbiter() {
		t.Fatalf("%+v", res)
	}
	if d := cmp.Diff(before.Groups, s.Groups); d != "" {
		t.Errorf("the arbiter's join changed a group:\n%s", d)
	}
	if slices.ContainsFunc(append(s.Members(0), s.Servers()...), Node.IsArbiter) || len(s.Servers()) != 3 {
		t.Errorf("the arbiter counts as a server: %v", s.Servers())
	}
	for name, c := range map[string]Command{
		"a lease": GrantLease{
			Group: 0, Prev: ep(1), Holder: "z", Instance: "i", SyncSet: NewSyncSet(0),
		},
		"a synchronous standby's role": proposeSync(1, NewSyncSet(1, "z")),
		"a claim":                      Claim{0, "z"},
		"a group":                      NodePut{with(z, func(n *Node) { n.Group = 0 })},
		"parameters": ParametersPut{
			Scope: NodeScope("z"), Parameters: Parameters{Values: map[string]string{"work_mem": "1MB"}},
		},
		"the primary's role": failoverTo("z", false),
	} {
		if _, res := applyAll(t, s, c); res.OK {
			t.Errorf("the arbiter was given %s", name)
		}
	}
	s, res = applyAll(t, s, NodeRemove{Node: "z"})
	if !res.OK || s.Removed["z"] != "third" {
		t.Errorf("removal: %+v", res)
	}
	if d := cmp.Diff(before.Groups, s.Groups); d != "" {
		t.Errorf("the arbiter's removal changed a group:\n%s", d)
	}
}
