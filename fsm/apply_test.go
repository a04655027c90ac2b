package fsm

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
)

// testTime is the time at which the tests apply their commands.
var testTime = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func node(id string, g GroupID) Node {
	return Node{
		ID: NodeID(id), Name: "n-" + id, Group: g, Peer: id + ":7400", Postgres: id + ":5432",
		Protocol: Protocol,
	}
}

// applyAll applies the commands in order, checks the invariants after each, and returns the last command's result. It
// fails the test if any other command is refused.
func applyAll(t testing.TB, s *State, cmds ...Command) (*State, Result) {
	t.Helper()
	var res Result
	for i, c := range cmds {
		data, err := Encode(c, fmt.Sprintf("r%d-%d", s.Index, i), testTime)
		require.NoError(t, err)
		if i > 0 && !res.OK {
			t.Fatalf("setup command %d (%s) was refused: %s", i-1, cmds[i-1].Kind(), res.Reason)
		}
		groups, nodes, tokens := maps.Clone(s.Groups), maps.Clone(s.Nodes), maps.Clone(s.Tokens)
		next, r := Apply(s, s.Index+1, data)
		if !reflect.DeepEqual([]any{groups, nodes, tokens}, []any{s.Groups, s.Nodes, s.Tokens}) {
			t.Fatalf("%s modified the previous state", c.Kind())
		}
		if err := CheckInvariants(s, next); err != nil {
			t.Fatalf("after %s %+v: %v", c.Kind(), c, err)
		}
		s, res = next, r
	}
	return s, res
}

// ep returns epoch n of the first incarnation.
func ep(n uint64) Epoch { return Epoch{Inc: 1, N: n} }

// These command sequences build the states from which most tests start. Group 0 has the members a, b and c, and its
// primary is a. Group 1 has the member w.
var (
	boot = Bootstrap{
		ClusterID: "c", Incarnation: 1, Settings: goldenSettings(), Node: node("a", 0),
		Token: &Token{ID: "t", Uses: 3},
	}
	members = []Command{
		boot,
		Join{Node: node("b", 0), Token: "t"},
		Join{Node: node("c", 0), Token: "t"},
		Join{Node: node("w", 1), Token: "t"},
	}
	initialized = seq(members, Claim{0, "a"}, Initialised{0, "a", "sys", 1})
	granted     = seq(initialized, grantTo("a", 0))
	opened      = seq(granted, Promoted{0, ep(1), 2, 1, 100, false, nil}, confirmSync(1, SyncSet{}))
	withSyncSet = seq(opened,
		proposeSync(1, NewSyncSet(1, "b")), confirmSync(1, NewSyncSet(1, "b")),
		proposeSync(1, NewSyncSet(1, "b", "c")), confirmSync(1, NewSyncSet(1, "b", "c")))
	workerOpened = seq(members, TokenPut{Token{ID: "t2", Uses: 1}}, Claim{1, "w"}, Initialised{1, "w", "sys1", 1},
		GrantLease{Group: 1, Holder: "w", Instance: "i-w", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)},
		Promoted{1, ep(1), 2, 1, 100, false, nil}, SyncConfirm{Group: 1, Epoch: ep(1), SyncSet: SyncSet{}})
	workerLost = seq(workerOpened, Join{Node: node("w2", 1), Token: "t2"}, Expire{1, ep(1)},
		GroupSet{Group: 1, Lost: true})
	leaseExpired = seq(withSyncSet, Expire{0, ep(1)})
)

// These sequences turn failsafe mode on. In the second, the lease ends before c is eligible to become primary.
var (
	failsafeOn       = seq(opened, setGroup("failsafe", "true"))
	failsafeWithoutC = seq(failsafeOn, EligibleSet{0, ep(1), []NodeID{"a", "b"}}, Expire{0, ep(1)})
)

// grantTo grants the lease of group 0 that follows epoch prev. The nodes s become the synchronous standbys.
func grantTo(id NodeID, prev uint64, s ...NodeID) GrantLease {
	p := NewSyncSet(0)
	if len(s) > 0 {
		p = NewSyncSet(1, s...)
	}
	e := Epoch{}
	if prev > 0 {
		e = ep(prev)
	}
	return GrantLease{Group: 0, Prev: e, Holder: id, Instance: "i-" + string(id), TTL: 5 * time.Second, SyncSet: p}
}

// seq returns base followed by more commands, without modifying base.
func seq(base []Command, more ...Command) []Command { return append(slices.Clip(base), more...) }

// with returns a copy of v that f has changed.
func with[T any](v T, f func(*T)) T { f(&v); return v }

func proposeSync(epoch uint64, set SyncSet) SyncPropose {
	return SyncPropose{Epoch: ep(epoch), SyncSet: set}
}

func confirmSync(epoch uint64, set SyncSet) SyncConfirm {
	return SyncConfirm{Epoch: ep(epoch), SyncSet: set}
}

// setGroup changes settings of group 0. The arguments are alternating keys and values.
func setGroup(kv ...string) GroupSet { return GroupSet{Values: values(kv...).Values} }

func failoverTo(id NodeID, trust bool) OperationPut {
	return OperationPut{
		Group:     0,
		Operation: Operation{ID: "op", Kind: "failover", To: id, Trust: trust, By: UserAuthor("me")},
	}
}

func shortTTLSettings() Settings {
	s := DefaultSettings()
	s.TTL = time.Second
	return s
}

// TestApplyRefusals checks that every refused command gives its reason and changes nothing.
func TestApplyRefusals(t *testing.T) {
	grantWithSet := func(set SyncSet) GrantLease {
		return GrantLease{Holder: "a", Instance: "i", TTL: time.Second, SyncSet: set}
	}
	requireTwo := setGroup("strict", "true", "synchronous_node_count", "2")
	for _, tc := range []struct {
		name  string
		setup []Command
		cmd   Command
		why   string
	}{
		{"bootstrap twice", members, boot, "already bootstrapped"},
		{"join with an unknown token", members, Join{Node: node("x", 0), Token: "nope"}, "does not exist"},
		{"join with a used-up token", members, Join{Node: node("x", 0), Token: "t"}, "used up"},
		{
			"join under a taken name",
			[]Command{boot},
			Join{Node: with(node("x", 0), func(n *Node) { n.Name = "n-a" }), Token: "t"},
			"name n-a is already used",
		},
		{
			"join at a taken address",
			[]Command{boot},
			Join{Node: with(node("x", 0), func(n *Node) { n.Peer = "a:7400" }), Token: "t"},
			"is already used by node n-a",
		},
		{
			"join at a taken PostgreSQL address",
			[]Command{boot},
			Join{Node: with(node("x", 0), func(n *Node) { n.Postgres = "a:5432" }), Token: "t"},
			"is already used by node n-a",
		},
		{"join a negative group", []Command{boot}, Join{Node: node("x", -2), Token: "t"}, "numbered from 0"},
		{"join another group", members, Join{Node: node("b", 1), Token: "t"}, "belongs to group 0"},
		{
			"join after removal",
			append(members[:3:3], NodeRemove{Node: "c"}),
			Join{Node: node("c", 0), Token: "t"},
			"permanently removed",
		},
		{"update a non-member", members, NodePut{Node: node("x", 0)}, "not a member"},
		{"tag a non-member", members, NodeTagsSet{Node: "x"}, "not a member"},
		{"move a node to another group", members, NodePut{Node: node("b", 1)}, "cannot move to group 1"},
		{"remove a non-member", members, NodeRemove{Node: "x"}, "not a member"},
		{
			"concurrent removals", seq(members, NodeRemove{Node: "c", ExpectedRemovedCount: new(0)}),
			NodeRemove{Node: "b", ExpectedRemovedCount: new(0)},
			"another node was removed",
		},
		{"remove the primary", granted, NodeRemove{Node: "a"}, "is the primary of group"},
		{
			"remove the only node of a group",
			workerOpened,
			NodeRemove{Node: "w"},
			"retire the group first with 'matriarch citus remove-group 1'",
		},
		{
			"remove the only node of the coordinator",
			seq(opened, NodeRemove{Node: "b"}, NodeRemove{Node: "c"}),
			NodeRemove{Node: "a"},
			"only database node of group 0",
		},
		{
			"remove the only node of a reinstated group",
			seq(workerOpened, GroupSet{Group: 1, Retired: new(true)}, GroupSet{Group: 1, Retired: new(false)}),
			NodeRemove{Node: "w"},
			"only node of group 1",
		},
		{
			"remove the primary of a retired group of two",
			seq(workerOpened, Join{Node: node("w2", 1), Token: "t2"}, GroupSet{Group: 1, Retired: new(true)}),
			NodeRemove{Node: "w"},
			"is the primary of group",
		},
		{"abandon a group with a primary", workerOpened, GroupSet{Group: 1, Lost: true}, "has not expired"},
		{"abandon the coordinator", leaseExpired, GroupSet{Group: 0, Lost: true}, "it is the coordinator"},
		{"add a lost group again", workerLost, GroupSet{Group: 1, Retired: new(false)}, "data was abandoned"},
		{
			"grant the lease of a lost group", workerLost,
			GrantLease{Group: 1, Holder: "w", Instance: "i-w", TTL: time.Second, Prev: ep(1)},
			"data was abandoned",
		},
		{
			"remove the last node of a lost group too early", seq(workerLost, NodeRemove{Node: "w"}),
			NodeRemove{Node: "w2"},
			"is not finished",
		},
		{"retire the coordinator", opened, GroupSet{Group: 0, Retired: new(true)}, "cannot retire group 0"},
		{
			"retire the last worker with a standby site",
			seq(seq(opened, workerOpened[len(members):]...),
				Join{Node: with(node("r", 1), func(n *Node) { n.Site = "b" }), Token: "t2"}),
			GroupSet{Group: 1, Retired: new(true)},
			"has a standby site",
		},
		{"remove a synchronous standby", withSyncSet, NodeRemove{Node: "b"}, "is a synchronous standby"},
		{"remove the last primary", leaseExpired, NodeRemove{Node: "a"}, "may be the only copy"},
		{"drop an unknown token", members, TokenDrop{"x"}, "does not exist"},
		{"settings with a short ttl", members, SettingsPut{Settings: shortTTLSettings()}, "less than 4s"},
		{"recover into the same incarnation", members, Recovered{Incarnation: 1}, "not newer"},
		{"claim for a non-member", members, Claim{0, "x"}, "not a member"},
		{"claim for another group's node", members, Claim{0, "w"}, "not a member"},
		{"claim an unknown group", members, Claim{9, "a"}, "not a member"},
		{"claim an initialised group", initialized, Claim{0, "b"}, "already initialized"},
		{"initialise an unknown group", members, Initialised{9, "a", "s", 1}, "does not exist"},
		{"initialise without the claim", members, Initialised{0, "b", "s", 1}, "can only be initialized by"},
		{
			"initialise another database",
			initialized,
			Initialised{0, "b", "other", 1},
			"belongs to another database cluster",
		},
		{"grant to a non-member", initialized, grantTo("x", 0), "not a member"},
		{"grant to another group's node", initialized, grantTo("w", 0), "not a member"},
		{"grant before initialisation", members, grantTo("a", 0), "not initialized"},
		{"grant of a held lease", granted, grantTo("b", 1), "n-a still holds it (epoch 1.1)"},
		{
			"grant to a node that the failsafe primary does not know",
			failsafeWithoutC, grantTo("c", 1), "does not know node n-c",
		},
		{
			"grant to that node after another lease",
			seq(failsafeWithoutC, grantTo("b", 1), Release{Group: 0, Epoch: ep(2)}), grantTo("c", 2),
			"only n-a, n-b can be promoted",
		},
		{
			"grant to that node after failsafe was switched off",
			seq(failsafeWithoutC, setGroup("failsafe", "false")), grantTo("c", 1), "running in failsafe mode",
		},
		{
			"grant to that node after a recovery",
			seq(failsafeWithoutC, Recovered{Incarnation: 2}), grantTo("c", 1), "running in failsafe mode",
		},
		{
			"add eligible nodes without failsafe mode",
			opened,
			EligibleSet{0, ep(1), []NodeID{"a"}},
			"failsafe mode is off",
		},
		{
			"add eligible nodes before the first commit",
			seq(granted, setGroup("failsafe", "true")),
			EligibleSet{0, ep(1), []NodeID{"a"}},
			"not accepting writes yet",
		},
		{
			"add eligible nodes in an old epoch",
			failsafeWithoutC,
			EligibleSet{0, ep(1), []NodeID{"a", "c"}},
			"has no lease of epoch",
		},
		{
			"add eligible nodes without the primary",
			failsafeOn,
			EligibleSet{0, ep(1), []NodeID{"b"}},
			"must include its primary",
		},
		{"make a non-member eligible", failsafeOn, EligibleSet{0, ep(1), []NodeID{"a", "w"}}, "n-w is not a member"},
		{"grant on an old epoch", leaseExpired, grantTo("b", 0), "current epoch is 1.1"},
		{
			"grant without instance",
			initialized,
			GrantLease{Group: 0, Holder: "a", TTL: time.Second},
			"no agent instance or no ttl",
		},
		{
			"grant without ttl",
			initialized,
			GrantLease{Group: 0, Holder: "a", Instance: "i"},
			"no agent instance or no ttl",
		},
		{"grant with the holder in its set", initialized, grantTo("a", 0, "a", "b"), "cannot be a synchronous standby"},
		{"grant with a non-member in the set", initialized, grantTo("a", 0, "x"), "cannot be a synchronous standby"},
		{
			"grant with another group's node in the set",
			initialized, grantTo("a", 0, "w"), "cannot be a synchronous standby",
		},
		{
			"grant with a standby but K = 0",
			initialized, grantWithSet(SyncSet{0, []NodeID{"b"}}), "invalid synchronous set",
		},
		{
			"grant with K above the set's size",
			initialized, grantWithSet(SyncSet{2, []NodeID{"b"}}), "invalid synchronous set",
		},
		{
			"grant with a duplicate standby",
			initialized, grantWithSet(SyncSet{2, []NodeID{"b", "b"}}), "invalid synchronous set",
		},
		{"grant with a negative count", initialized, grantWithSet(SyncSet{-1, nil}), "invalid synchronous set"},
		{
			"synchronous grant of an asynchronous group",
			seq(initialized, setGroup("mode", "off")), grantTo("a", 0, "b"), "asynchronously",
		},
		{"release of a free lease", leaseExpired, Release{Group: 0, Epoch: ep(1)}, "has no lease of epoch"},
		{"release of another epoch", granted, Release{Group: 0, Epoch: ep(2)}, "has no lease of epoch"},
		{"release in an unknown group", granted, Release{Group: 9, Epoch: ep(1)}, "has no lease of epoch"},
		{"expire of another epoch", granted, Expire{0, ep(2)}, "has no lease of epoch"},
		{"revoke of another epoch", granted, Revoke{Group: 0, Epoch: ep(2)}, "has no lease of epoch"},
		{"promotion of another epoch", granted, Promoted{0, ep(2), 2, 1, 1, false, nil}, "the current epoch of group"},
		{
			"promotion of the zero epoch",
			initialized,
			Promoted{0, Epoch{}, 2, 1, 1, false, nil},
			"the current epoch of group",
		},
		{
			"promotion in an unknown group", granted,
			Promoted{9, ep(1), 2, 1, 1, false, nil},
			"the current epoch of group",
		},
		{"second timeline of one epoch", opened, Promoted{0, ep(1), 3, 2, 1, false, nil}, "created timeline 2, not 3"},
		{"promotion without timeline", granted, Promoted{0, ep(1), 0, 1, 1, false, nil}, "has no timeline"},
		{"sync change by another epoch", opened, proposeSync(2, NewSyncSet(1, "b")), "has no lease of epoch"},
		{"sync change without a lease", leaseExpired, proposeSync(1, NewSyncSet(1, "b")), "has no lease of epoch"},
		{
			"sync change under a revoked lease",
			seq(opened, Revoke{Group: 0, Epoch: ep(1)}), proposeSync(1, NewSyncSet(1, "b")), "is revoked",
		},
		{"sync change to the holder", opened, proposeSync(1, NewSyncSet(1, "a")), "cannot be a synchronous standby"},
		{
			"confirm a set that was not proposed",
			seq(opened, proposeSync(1, NewSyncSet(1, "b"))), confirmSync(1, SyncSet{}), "differs from the proposed set",
		},
		{
			"confirm before the promotion is recorded",
			granted, confirmSync(1, SyncSet{}), "has not recorded its promotion",
		},
		{
			"confirm under a revoked lease",
			seq(opened, Revoke{Group: 0, Epoch: ep(1)}), confirmSync(1, SyncSet{}), "is revoked",
		},
		{"confirm by another epoch", opened, confirmSync(2, SyncSet{}), "has no lease of epoch"},
		{
			"settings of an unknown group",
			members,
			GroupSet{Group: 9, Values: SettingValues{"mode": "off"}},
			"does not exist",
		},
		{"unknown mode", members, setGroup("mode", "some"), "must be quorum, on or off"},
		{"synchronous_node_count too low", members, setGroup("synchronous_node_count", "0"), "1 to 64"},
		{"synchronous_node_count too high", members, setGroup("synchronous_node_count", "65"), "1 to 64"},
		{"negative lag", members, setGroup("maximum_lag_on_syncnode", "-1"), "is not a size"},
		{
			"sync change with K above the set's size",
			opened, proposeSync(1, NewSyncSet(2, "b")), "invalid synchronous set",
		},
		{
			"sync change with too few standbys in strict mode",
			seq(opened, requireTwo), proposeSync(1, NewSyncSet(1, "b")), "must be at least 2",
		},
		{
			"grant with too few standbys in strict mode",
			seq(leaseExpired, requireTwo),
			GrantLease{
				Group: 0, Prev: ep(1), Holder: "b", Instance: "i", TTL: time.Second, SyncSet: NewSyncSet(1, "a"),
			},
			"is in strict mode",
		},
		{
			"confirm a set with too few standbys",
			seq(opened, requireTwo, proposeSync(1, NewSyncSet(2, "b"))), confirmSync(1, NewSyncSet(2, "b")),
			"cannot wait for 2 of 1",
		},
		{
			"accept loss without a candidate",
			opened,
			OperationPut{Group: 0, Operation: Operation{ID: "op", Kind: Failover, AcceptLoss: true}},
			"a named candidate",
		},
		{
			"accept loss in a switchover",
			opened,
			OperationPut{Group: 0, Operation: Operation{ID: "op", Kind: Switchover, To: "b", AcceptLoss: true}},
			"a named candidate",
		},
		{"operation on an unknown group", members, OperationPut{Group: 9}, "does not exist"},
		{"operation to a non-member", opened, failoverTo("x", false), "not a member"},
		{"operation to another group's node", opened, failoverTo("w", false), "not a member"},
		{"operation to the primary", opened, failoverTo("a", false), "already the primary of group 0"},
		{
			"trust a candidate while the synchronous set is known",
			leaseExpired, failoverTo("b", true), "only if 'matriarch recover'",
		},
		{
			"second operation",
			seq(opened, failoverTo("b", false)),
			OperationPut{Group: 0, Operation: Operation{ID: "other", Kind: Failover, To: "c"}},
			"in progress",
		},
		{"abort an unknown operation", opened, OperationDrop{Group: 0, ID: "op"}, "is not in progress"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			before, res := applyAll(t, NewState(), tc.setup...)
			if !res.OK {
				t.Fatalf("setup refused: %s", res.Reason)
			}
			data, _ := Encode(tc.cmd, "", testTime)
			after, res := Apply(before, before.Index+1, data)
			if res.OK || !strings.Contains(res.Reason, tc.why) {
				t.Fatalf("got %+v, want a refusal with %q", res, tc.why)
			}
			want := *before
			want.Index++
			if d := cmp.Diff(&want, after, cmpopts.IgnoreUnexported(State{})); d != "" {
				t.Errorf("a refused command changed the state:\n%s", d)
			}
		})
	}
}

// TestApplyEffects checks the state that each accepted command produces.
func TestApplyEffects(t *testing.T) {
	g0 := func(s *State) Group { return s.Groups[0] }
	tokenUses := func(s *State) any { return s.Tokens["t"].Uses }
	ann := Author{Kind: AuthorAccount, Name: "ann", Host: "pg1"}
	bob := Author{Kind: AuthorAccount, Name: "bob", Host: "pg2"}
	eve := Author{Kind: AuthorAccount, Name: "eve", Host: "pg3"}
	setFailover := func(value string, by Author) GroupSet {
		return GroupSet{Values: SettingValues{"automatic_failover": value}, By: by}
	}
	for _, tc := range []struct {
		name string
		cmds []Command
		get  func(*State) any
		want any
	}{
		{"bootstrap creates node, group and token", []Command{boot}, func(s *State) any {
			return []any{s.NodeIDs(), s.GroupIDs(), s.Tokens["t"].Uses, s.Cluster.ActiveProtocol}
		}, []any{[]NodeID{"a"}, []GroupID{0}, 3, Protocol}},
		{"a join uses the token once", members, tokenUses, 0},
		{"a repeated join does not use the token", seq(members[:2], members[1]), tokenUses, 2},
		{"a known node may join with a used-up token", seq(members, members[1]), tokenUses, 0},
		{
			"a group is created with its first node",
			members, func(s *State) any { return []any{s.GroupIDs(), s.Groups[1].Mode} },
			[]any{[]GroupID{0, 1}, Quorum},
		},
		{
			"an update keeps the node's report and join index",
			seq(members, Tick{map[NodeID]Report{"b": {State: "running"}}},
				NodePut{Node: with(node("b", 0), func(n *Node) { n.Zone = "z" })}),
			func(s *State) any { return []any{s.Nodes["b"].Zone, s.Nodes["b"].Joined, s.Nodes["b"].Report.State} },
			[]any{"z", uint64(2), NodeState("running")},
		},
		{
			"a report gets the leader's time",
			seq(members, Tick{map[NodeID]Report{"b": {}, "x": {}}}),
			func(s *State) any { return []any{s.Nodes["b"].Report.At, len(s.Nodes)} },
			[]any{testTime, 4},
		},
		{
			"a removed node is remembered",
			seq(members, NodeRemove{Node: "c"}), func(s *State) any { return []any{s.Removed, s.NodeIDs()} },
			[]any{map[NodeID]string{"c": "n-c"}, []NodeID{"a", "b", "w"}},
		},
		{
			"a claim is removed with its node",
			seq(members, Claim{0, "c"}, NodeRemove{Node: "c"}), func(s *State) any { return g0(s).ClaimedBy },
			NodeID(""),
		},
		{
			"a group is removed with its last node",
			seq(members, NodeRemove{Node: "w"}), func(s *State) any { return s.GroupIDs() },
			[]GroupID{0},
		},
		{
			"tokens",
			seq(members, TokenPut{Token{ID: "u"}}, TokenDrop{"t"}), func(s *State) any { return s.Tokens },
			map[string]Token{"u": {ID: "u"}},
		},
		{
			"the active protocol begins as the first node's version",
			members, func(s *State) any { return s.Cluster.ActiveProtocol }, Protocol,
		},
		{
			"initialised", initialized,
			func(s *State) any { return []any{g0(s).SystemID, g0(s).LastHolder, g0(s).Sync.Sets, g0(s).Grants} },
			[]any{"sys", NodeID("a"), []SyncSet{{}}, []Grant{{Holder: "a", Timeline: 1}}},
		},
		{
			"initialised again",
			seq(initialized, Initialised{0, "b", "sys", 9}), func(s *State) any { return g0(s).LastHolder },
			NodeID("a"),
		},
		{
			"grant", granted, func(s *State) any { return []any{g0(s).Epoch, g0(s).Lease, g0(s).IsOpen()} },
			[]any{ep(1), Lease{Holder: "a", Instance: "i-a", Epoch: ep(1), TTL: 5 * time.Second}, false},
		},
		{
			"opened by the first confirmation",
			opened, func(s *State) any { return []any{g0(s).IsOpen(), g0(s).Sync.IsJoint()} },
			[]any{true, false},
		},
		{
			"both synchronous sets apply until the confirmation", seq(opened, proposeSync(1, NewSyncSet(1, "b"))),
			func(s *State) any { return []any{g0(s).Sync.Sets, g0(s).IsOpen()} },
			[]any{[]SyncSet{{}, NewSyncSet(1, "b")}, true},
		},
		{
			"the same set again is no change",
			seq(withSyncSet, SyncPropose{Group: 0, Epoch: ep(1), SyncSet: SyncSet{1, []NodeID{"c", "b"}}}),
			func(s *State) any { return g0(s).Sync.Sets },
			[]SyncSet{NewSyncSet(1, "b", "c")},
		},
		{
			"a grant keeps the old synchronous set", seq(leaseExpired, grantTo("b", 1, "c")),
			func(s *State) any { return []any{g0(s).Sync.Sets, g0(s).LastHolder, g0(s).IsOpen()} },
			[]any{[]SyncSet{NewSyncSet(1, "b", "c"), NewSyncSet(1, "c")}, NodeID("b"), false},
		},
		{
			"two grants in a row keep all synchronous sets",
			seq(leaseExpired, grantTo("b", 1, "c"), Expire{0, ep(2)}, grantTo("c", 2)),
			func(s *State) any { return g0(s).Sync.Sets },
			[]SyncSet{NewSyncSet(1, "b", "c"), NewSyncSet(1, "c"), {}},
		},
		{
			"a confirmation drops the old synchronous set",
			seq(leaseExpired, grantTo("b", 1, "c"), Promoted{0, ep(2), 3, 2, 200, false, nil},
				confirmSync(2, NewSyncSet(1, "c"))),
			func(s *State) any { return []any{g0(s).Sync.Sets, g0(s).IsOpen()} },
			[]any{[]SyncSet{NewSyncSet(1, "c")}, true},
		},
		{
			"an adopted server brings its timeline",
			seq(initialized, with(grantTo("a", 0), func(c *GrantLease) { c.Adopt = 4 })),
			func(s *State) any { g, _ := g0(s).LastGrant(); return g },
			Grant{Epoch: ep(1), Holder: "a", Timeline: 4, Parent: 4},
		},
		{
			"a late record of a promotion", seq(granted, Expire{0, ep(1)}, Promoted{0, ep(1), 2, 1, 100, false, nil}),
			func(s *State) any { g, _ := g0(s).LastGrant(); return g },
			Grant{Epoch: ep(1), Holder: "a", Timeline: 2, Parent: 1, Fork: 100},
		},
		{
			"the eligible list only grows",
			seq(failsafeOn, EligibleSet{0, ep(1), []NodeID{"b", "a"}}, EligibleSet{0, ep(1), []NodeID{"c", "a"}}),
			func(s *State) any { return g0(s).Eligible },
			[]NodeID{"a", "b", "c"},
		},
		{
			"a removed node leaves the eligible list",
			seq(failsafeOn, EligibleSet{0, ep(1), []NodeID{"a", "b", "c"}}, NodeRemove{Node: "b"}),
			func(s *State) any { return g0(s).Eligible },
			[]NodeID{"a", "c"},
		},
		{
			"a promotion without failsafe mode clears the eligible list",
			seq(failsafeWithoutC, setGroup("failsafe", "false"), grantTo("b", 1),
				Promoted{0, ep(2), 3, 2, 200, false, nil}, confirmSync(2, SyncSet{})),
			func(s *State) any { return g0(s).Eligible == nil }, true,
		},
		{
			"a promotion in failsafe mode keeps the eligible list",
			seq(failsafeWithoutC, grantTo("b", 1), Promoted{0, ep(2), 3, 2, 200, false, nil},
				confirmSync(2, SyncSet{})),
			func(s *State) any { return g0(s).Eligible },
			[]NodeID{"a", "b"},
		},
		{
			"a promotion that is recorded twice",
			seq(opened, Promoted{0, ep(1), 2, 1, 100, false, nil}), func(s *State) any { return len(g0(s).Grants) }, 2,
		},
		{
			"revoked",
			seq(opened, Revoke{Group: 0, Epoch: ep(1)}, Revoke{Group: 0, Epoch: ep(1)}),
			func(s *State) any { return []any{g0(s).HasHolder(), g0(s).Lease.Revoked, len(s.History[0])} },
			[]any{true, true, 5},
		},
		{
			"released",
			seq(opened, Release{Group: 0, Epoch: ep(1)}),
			func(s *State) any { return []any{g0(s).Lease, g0(s).Epoch, g0(s).LastHolder} },
			[]any{Lease{}, ep(1), NodeID("a")},
		},
		{
			"recovered",
			seq(withSyncSet, failoverTo("b", false), Recovered{Incarnation: 2}),
			func(s *State) any { return []any{g0(s).Sync.Unknown, g0(s).Op, s.Cluster.Incarnation} },
			[]any{true, (*Operation)(nil), uint64(2)},
		},
		{
			"the epoch after recovery is above all before",
			seq(leaseExpired, Recovered{Incarnation: 2}, grantTo("b", 1)),
			func(s *State) any { return []any{g0(s).Epoch, g0(s).Sync.Unknown} },
			[]any{Epoch{2, 2}, true},
		},
		{
			"the first confirmation makes the synchronous set known",
			seq(leaseExpired, Recovered{Incarnation: 2}, grantTo("b", 1), Promoted{0, Epoch{2, 2}, 3, 2, 1, false, nil},
				SyncConfirm{Group: 0, Epoch: Epoch{2, 2}, SyncSet: SyncSet{}}),
			func(s *State) any { return g0(s).Sync },
			SyncState{Sets: []SyncSet{{}}, Confirmed: Epoch{2, 2}, ProposalIndex: 16},
		},
		{
			"changed replication settings are recorded",
			seq(members, setGroup("mode", "on", "strict", "true", "synchronous_node_count", "2",
				"maximum_lag_on_syncnode", "9")),
			func(s *State) any { return s.History[0][len(s.History[0])-1].Event },
			Event{
				Kind: EventReplication, Before: Replication{Mode: Quorum, SyncCount: 1},
				After: Replication{Mode: On, SyncCount: 2, Strict: true, SyncLag: 9},
			},
		},
		{
			"unchanged replication settings are not recorded",
			seq(members, setGroup("mode", "quorum", "synchronous_node_count", "1")),
			func(s *State) any { return len(s.History[0]) }, 0,
		},
		{
			"the author of a change of automatic_failover is recorded",
			seq(members, setFailover("false", ann), setFailover("false", bob), setFailover("true", eve)),
			func(s *State) any { return []Event{s.History[0][0].Event, s.History[0][len(s.History[0])-1].Event} },
			[]Event{{Kind: EventFailoverOff, By: ann}, {Kind: EventFailoverOn, By: eve}},
		},
		{
			"a repeated change is recorded once",
			seq(members, setFailover("false", ann), setFailover("false", bob)),
			func(s *State) any { return len(s.History[0]) }, 1,
		},
		{
			"the author of a change of replication is recorded",
			seq(members, GroupSet{Group: 0, Values: SettingValues{"mode": "off"}, By: ann}),
			func(s *State) any { return s.History[0][0].Event },
			Event{
				Kind: EventReplication, Before: Replication{Mode: Quorum, SyncCount: 1},
				After: Replication{Mode: Off, SyncCount: 1},
				By:    ann,
			},
		},
		{
			"group settings",
			seq(members, setGroup("mode", "off", "automatic_failover", "false"),
				setGroup("automatic_failover", "true")),
			func(s *State) any { return []any{g0(s).Mode, g0(s).AutoFailoverOff} },
			[]any{Off, false},
		},
		{
			"the last node of a retired group",
			seq(workerOpened, GroupSet{Group: 1, Retired: new(true)}, NodeRemove{Node: "w"}),
			func(s *State) any { return []any{s.Removed["w"], s.GroupIDs()} },
			[]any{"n-w", []GroupID{0}},
		},
		{
			"all nodes of a lost group",
			seq(workerLost, GroupSet{Group: 1, Retired: new(true)}, NodeRemove{Node: "w"}, NodeRemove{Node: "w2"}),
			func(s *State) any { return s.GroupIDs() },
			[]GroupID{0},
		},
		{
			"retired and reinstated",
			seq(workerOpened, GroupSet{Group: 1, Retired: new(true)},
				GroupSet{Group: 1, Retired: new(true)}, GroupSet{Group: 1, Retired: new(false)}),
			func(s *State) any { return []any{s.Groups[1].Retired, len(s.History[1]), s.History[1][4].Kind} },
			[]any{false, 6, EventRetired},
		},
		{"an operation", seq(opened, failoverTo("b", false)), func(s *State) any { return g0(s).Op.To }, NodeID("b")},
		{
			"an operation ends with the grant",
			seq(leaseExpired, failoverTo("b", false), grantTo("b", 1)), func(s *State) any { return g0(s).Op },
			(*Operation)(nil),
		},
		{
			"an aborted operation",
			seq(opened, failoverTo("b", false), OperationDrop{Group: 0, ID: "op"}),
			func(s *State) any { return g0(s).Op }, (*Operation)(nil),
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, res := applyAll(t, NewState(), tc.cmds...)
			if !res.OK {
				t.Fatalf("refused: %s", res.Reason)
			}
			if got := tc.get(s); !reflect.DeepEqual(got, tc.want) {
				t.Error(cmp.Diff(tc.want, got))
			}
		})
	}
}

func TestRepeatedRequestIsAppliedOnce(t *testing.T) {
	s, _ := applyAll(t, NewState(), initialized...)
	data, _ := Encode(grantTo("a", 0), "once", testTime)
	s1, r1 := Apply(s, 50, data)
	s2, r2 := Apply(s1, 51, data)
	require.Equal(t, r2, r1)
	require.True(t, r2.OK, r2)
	require.Equal(t, ep(1), r2.Epoch)
	require.Equal(t, ep(1), s2.Groups[0].Epoch, "a repeated request was applied again")
	require.EqualValues(t, 51, s2.Index)
	require.Len(t, s2.Requests, len(s1.Requests))
	refused, _ := Encode(grantTo("b", 7), "refused", testTime)
	s3, r3 := Apply(s2, 52, refused)
	s3, _ = applyAll(t, s3, Release{Group: 0, Epoch: ep(1)})
	if _, r4 := Apply(s3, 60, refused); r3 != r4 || r4.OK {
		t.Fatalf("a refusal was not remembered: %+v then %+v", r3, r4)
	}
	for i := range maxRequests {
		d, _ := Encode(ProtocolSet{1}, fmt.Sprintf("x%d", i), testTime)
		s3, _ = Apply(s3, s3.Index+1, d)
	}
	if len(s3.Requests) != maxRequests || s3.Requests[0].ID != "x0" {
		t.Fatalf("%d requests are stored, the oldest is %s", len(s3.Requests), s3.Requests[0].ID)
	}
	before := len(s3.Requests)
	d, _ := Encode(Tick{}, "", testTime)
	if s4, _ := Apply(s3, s3.Index+1, d); len(s4.Requests) != before {
		t.Fatal("a tick was stored as a request")
	}
}

func TestUnknownCommands(t *testing.T) {
	s, _ := applyAll(t, NewState(), members...)
	for _, tc := range []struct {
		data      string
		fatal, ok bool
	}{
		{`{"v":9,"type":"from_the_future","body":{}}`, true, false},
		{`{"v":9,"type":"from_the_future","ignore":true,"body":{}}`, false, true},
		{`not json`, false, false},
		{`{"v":1,"type":"claim","body":{"group":"x"}}`, false, false},
		{`{"v":1,"type":"claim"}`, false, false},
	} {
		next, res := Apply(s, 99, []byte(tc.data))
		if res.Fatal != tc.fatal || res.OK != tc.ok {
			t.Errorf("%s: %+v", tc.data, res)
		}
		if tc.fatal && next != s {
			t.Errorf("%s: the state moved past an unknown command", tc.data)
		}
		if !tc.fatal && next.Index != 99 {
			t.Errorf("%s: index %d", tc.data, next.Index)
		}
	}
}

func TestHistoryAndGrantsAreBounded(t *testing.T) {
	s, _ := applyAll(t, NewState(), initialized...)
	for i := range uint64(maxGrants + 5) {
		g := grantTo("a", i)
		s, _ = applyAll(t, s, g, Release{Group: 0, Epoch: ep(i + 1)})
	}
	g := s.Groups[0]
	require.Len(t, g.Grants, maxGrants)
	require.Len(t, s.History[0], maxHistory)
	require.Equal(t, ep(maxGrants+5), g.Grants[maxGrants-1].Epoch)
}

// openGroup returns a cluster whose only group has three members and an open primary.
func openGroup(t *testing.T) *State {
	t.Helper()
	s, _ := applyAll(t, NewState(), slices.Concat(members[:3], opened[len(members):])...)
	return s
}

// goldenSettings returns the settings of the golden files, which must not follow changes of the defaults.
func goldenSettings() Settings {
	s := DefaultSettings()
	s.TTL = 5 * time.Second
	return s
}

func TestApplyUsesUTC(t *testing.T) {
	data := `{"v":1,"type":"record_request","at":"2026-01-02T03:04:05+01:00","body":{"what":"reload"}}`
	s := openGroup(t)
	s, res := Apply(s, s.Index+1, []byte(data))
	if at := s.History[0][len(s.History[0])-1].At; !res.OK || at.Format(time.RFC3339) != "2026-01-02T02:04:05Z" {
		t.Errorf("recorded at %v: %+v", at, res)
	}
}
