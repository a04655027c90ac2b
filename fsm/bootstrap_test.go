package fsm

import "testing"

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
	if o := after.Cluster.Origin; !res.OK || o.AwaitsGroup(3) || !o.AwaitsGroup(7) || !s.Cluster.Origin.AwaitsGroup(3) {
		t.Errorf("%+v; awaited before %v, after %v", res, s.Cluster.Origin.Awaited, o.Awaited)
	}
}
