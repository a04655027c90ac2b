package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStateRemembersAnAddressThatPassesToAnotherGroup(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot, Join{Node: node("b", 1), Token: "t"})
	s.Cluster.ActiveProtocol, s.Cluster.Settings.Citus = Protocol, true
	moved := func(id string, group GroupID, to string) Node {
		n := node(id, group)
		n.Peer, n.Postgres, n.Protocol = node(to, 0).Peer, node(to, 0).Postgres, Protocol
		return n
	}
	s, _ = applyAll(t, s, NodePut{Node: moved("a", 0, "b"), Displaces: []NodeID{"b"}})
	require.True(t, s.HasOtherGroupsAddress(s.Nodes["a"]))
	require.True(t, s.HasPassedToOtherGroup(1, "b:5432"))
	firstMove := s.Index

	s, _ = applyAll(t, s, FormerAddressesSettle{Through: firstMove - 1})
	require.True(t, s.HasOtherGroupsAddress(s.Nodes["a"]), "a move after the check stays unsettled")
	s, _ = applyAll(t, s, NodePut{Node: moved("b", 1, "a")}, FormerAddressesSettle{Through: firstMove})
	require.False(t, s.HasOtherGroupsAddress(s.Nodes["a"]))
	require.True(t, s.HasPassedToOtherGroup(1, "b:5432"), "a standby may have missed the correction")

	s, _ = applyAll(t, s, NodePut{Node: moved("a", 0, "c")}, NodePut{Node: moved("b", 1, "d")})
	require.Empty(t, s.ListPassedAddresses())
	s, _ = applyAll(t, s, FormerAddressesSettle{Through: s.Index})
	require.False(t, s.Groups[0].HasUnsettledAddresses() || s.Groups[1].HasUnsettledAddresses())
	s, _ = applyAll(t, s, NodePut{Node: moved("a", 0, "b")})
	require.True(t, s.HasPassedToOtherGroup(1, "b:5432"), "an address may be taken long after it was settled")
}

func TestAddressOfRemovedNodeIsRemembered(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot, Join{Node: node("b", 0), Token: "t"})
	s.Cluster.ActiveProtocol, s.Cluster.Settings.Citus = Protocol, true
	s, res := applyAll(t, s, NodeRemove{Node: "b"})
	require.True(t, res.OK, res.Reason)
	require.True(t, s.HasOtherGroupsAddress(Node{Group: 1, Postgres: "b:5432"}))
}
