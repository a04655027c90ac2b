package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAwaitedGroup(t *testing.T) {
	first := Bootstrap{
		ClusterID: "c", Incarnation: 1, Settings: DefaultSettings(), Node: node("a", 0),
		Token: &Token{ID: "t", Uses: 9}, Origin: Origin{Awaited: []GroupID{3, 7}},
	}
	second := Join{Node: node("c", 3), Token: "t"}
	s, res := applyAll(t, NewState(), first, Join{Node: node("b", 3), Token: "t"}, second)
	if res.OK {
		t.Fatal("a second node joined before the first had announced its data")
	}
	after, res := applyAll(t, s, Claim{3, "b"}, Initialised{3, "b", "sys", 1}, second)
	o := after.Cluster.Origin
	require.True(t, res.OK, "%v: %v: %+v", s.Cluster.Origin.Awaited, o.Awaited, res)
	require.False(t, o.AwaitsGroup(3), "%v: %v", s.Cluster.Origin.Awaited, o.Awaited)
	require.True(t, o.AwaitsGroup(7), "%v: %v", s.Cluster.Origin.Awaited, o.Awaited)
	require.True(t, s.Cluster.Origin.AwaitsGroup(3), "%v: %v", s.Cluster.Origin.Awaited, o.Awaited)
}

func TestAdoptedParametersBelongToTheirGroup(t *testing.T) {
	adopted := func(name string) Parameters {
		rules := []string{"local all " + name + " peer"}
		return Parameters{Values: map[string]string{"archive_command": name}, HBA: rules}
	}
	first := Bootstrap{
		ClusterID: "c", Incarnation: 1, Settings: DefaultSettings(), Node: node("a", 0),
		Token: &Token{ID: "t", Uses: 9}, Origin: Origin{Awaited: []GroupID{3}}, Adopted: adopted("a"),
	}
	first.Settings.Citus = true
	s, _ := applyAll(t, NewState(), first, Join{Node: node("b", 3), Token: "t", Adopted: adopted("b")},
		Join{Node: node("new", 4), Token: "t", Adopted: adopted("ignored")})
	for id, want := range map[NodeID]Parameters{"a": adopted("a"), "b": adopted("b"), "new": {HBA: adopted("a").HBA}} {
		if got := s.ParametersOf(id, s.RevisionOf(id)); !got.Equal(want) {
			t.Errorf("%s has %+v, want %+v", id, got, want)
		}
	}
	earliest, _ := s.Cluster.Parameters.ScopesAt(0)
	for scope, current := range s.Cluster.Parameters.Scopes {
		if !earliest[scope].Equal(current) {
			t.Errorf("a rollback would change %s to %+v", scope, earliest[scope])
		}
	}
}
