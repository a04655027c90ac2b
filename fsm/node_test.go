package fsm

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

// TestArbiter checks that an arbiter joins and leaves without affecting any group.
func TestArbiter(t *testing.T) {
	before := openGroup(t)
	z := Node{ID: "z", Name: "third", Group: NoGroup, Peer: "z:7400", Protocol: Protocol}
	s, res := applyAll(t, before, TokenPut{Token{ID: "u", Uses: 1}}, Join{Node: z, Token: "u"})
	require.True(t, res.OK, "result: %+v", res)
	require.True(t, s.Nodes["z"].IsArbiter(), "IsArbiter")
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
		"a group":                      NodePut{Node: with(z, func(n *Node) { n.Group = 0 })},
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

// TestLostGroupNumberIsReused checks that a new group takes over the number of a lost group only after all old nodes
// were removed, and that an old node which returns has no part in the new group.
func TestLostGroupNumberIsReused(t *testing.T) {
	strict := GroupSet{Group: 1, Values: values("strict", "true").Values, By: UserAuthor("me")}
	s, _ := applyAll(t, NewState(), seq(workerLost, strict, TokenPut{Token{ID: "t3", Uses: 9}})...)
	accept := func(commands ...Command) {
		t.Helper()
		var res Result
		s, res = applyAll(t, s, commands...)
		if !res.OK {
			t.Fatal(res.Reason)
		}
	}
	wantRefusal := func(c Command, want string) {
		t.Helper()
		if _, res := applyAll(t, s, c); res.OK || !strings.Contains(res.Reason, want) {
			t.Errorf("%s: got %+v, want a refusal with %q", c.Kind(), res, want)
		}
	}
	join := Join{Node: node("x", 1), Token: "t3"}
	wantRefusal(join, "finish its removal")
	accept(Join{Node: node("w", 1), Token: "t3"}, NodePut{Node: node("w", 1)}) // The former primary returns.
	accept(GroupSet{Group: 1, Retired: new(true)}, NodeRemove{Node: "w"})
	wantRefusal(join, "remove all of its nodes")

	accept(NodeRemove{Node: "w2"}, join)
	if diff := cmp.Diff(s.Cluster.Settings.NewGroup(1), s.Groups[1]); diff != "" {
		t.Errorf("the new group has inherited state: %s", diff)
	}
	if change, ok := s.Authors[GroupKey(1, "strict")]; ok {
		t.Errorf("a default setting of the new group has an author: %+v", change)
	}
	wantRefusal(Claim{1, "w"}, "member")
	accept(Claim{1, "x"}, Initialised{1, "x", "sys2", 1})
	grant := GrantLease{Group: 1, Holder: "w", Instance: "i-w", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)}
	wantRefusal(grant, "is not a member")
	grant.Holder, grant.Instance = "x", "i-x"
	accept(grant, Promoted{1, ep(1), 2, 1, 100, false, nil}, SyncConfirm{Group: 1, Epoch: ep(1), SyncSet: SyncSet{}})

	wantRefusal(Join{Node: node("w", 1), Token: "t3"}, "permanently removed")
	wantRefusal(NodePut{Node: node("w", 1)}, "is not a member")
	wantRefusal(SyncPropose{Group: 1, Epoch: ep(1), SyncSet: NewSyncSet(1, "w2")}, "cannot be a synchronous")
	wantRefusal(NodeRemove{Node: "w"}, "is not a member")
	wantRefusal(GroupSet{Group: 1, Lost: true}, "has not expired")
	wantRefusal(NodeRemove{Node: "x"}, "whose data would be lost")
	accept(GroupSet{Group: 1, Retired: new(true)}, GroupSet{Group: 1, Retired: new(false)})
}

func TestSourceIPsReplaceTheHostName(t *testing.T) {
	s := NewState()
	s.Nodes["a"] = Node{ID: "a", Postgres: "a.example:5432"}
	s.Nodes["b"] = Node{ID: "b", Postgres: "b.example:5432", SourceIPs: []string{"192.0.2.1", "2001:db8::1", "::/0"}}
	if got, want := s.Addresses(), "a.example:5432 192.0.2.1:0 [2001:db8::1]:0 "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRenamedNodeKeepsOriginalName(t *testing.T) {
	s := openGroup(t)
	n := s.Nodes["a"]
	first := n.Name
	for _, step := range []struct{ name, want string }{{"second", first}, {"third", first}, {first, ""}} {
		n.Name, n.OriginalName = step.name, "forged"
		s, _ = applyAll(t, s, NodePut{Node: n})
		if got := s.Nodes["a"]; got.Name != step.name || got.OriginalName != step.want {
			t.Errorf("%s has the original name %q, want %+v", got.Name, got.OriginalName, step)
		}
	}
}

func TestProxyAddressIsValidated(t *testing.T) {
	for address, want := range map[string]bool{
		"": true, "db1:6433": true, "[::1]:6433": true,
		"db1": false, ":6433": false, "a,b:1": false, "/tmp:1": false, "db1:0": false, "db1:65536": false,
	} {
		if got := isValidProxyAddress(address); got != want {
			t.Errorf("%q: got %t", address, got)
		}
	}
}

// TestNodeTagsSetKeepsAnnouncedValues checks that a removal and its undoing keep what the node announced in between.
func TestNodeTagsSetKeepsAnnouncedValues(t *testing.T) {
	moved := with(node("b", 0), func(n *Node) { n.Peer, n.Tags.NoFailover = "moved:7400", true })
	s, _ := applyAll(t, NewState(), boot, Join{Node: node("b", 0), Token: "t"}, NodePut{Node: moved})
	want := s.Nodes["b"]
	want.Tags.NeverVoter = true
	s, _ = applyAll(t, s, NodeTagsSet{Node: "b", NoSync: new(true), NeverVoter: new(true)},
		NodeTagsSet{Node: "b", NoSync: new(false)})
	if got := s.Nodes["b"]; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestMembersExchangeTheirAddresses(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot, Join{Node: node("b", 0), Token: "t"})
	s.Cluster.ActiveProtocol = Protocol
	moved := func(id, to string) Node {
		n := node(id, 0)
		n.Peer, n.Postgres, n.Protocol = node(to, 0).Peer, node(to, 0).Postgres, Protocol
		return n
	}
	_, res := applyAll(t, s, NodePut{Node: moved("a", "b")})
	require.Contains(t, res.Reason, "is already used by node n-b")

	s, _ = applyAll(t, s, NodePut{Node: moved("a", "b"), Displaces: []NodeID{"b"}})
	require.Equal(t, "b:5432", s.Nodes["a"].Postgres)
	require.Equal(t, "address-of-n-b.invalid:5432", s.Nodes["b"].Postgres)
	s, res = applyAll(t, s, NodePut{Node: moved("b", "a")})
	require.True(t, res.OK, res.Reason)
	require.Equal(t, "a:5432", s.Nodes["b"].Postgres)
}
