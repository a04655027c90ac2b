package fsm

import (
	"strings"
	"testing"
)

// TestSickness: the state remembers when a node was last sick and when a group was last taken from one; the history says why, once.
func TestSickness(t *testing.T) {
	s := NewState()
	for _, c := range freed {
		s, _ = play(t, s, c)
	}
	at := func(conditions ...Condition) Tick {
		return Tick{Reports: map[NodeID]Report{"b": {State: "streaming", Conditions: conditions}}}
	}
	kinds := func() (out []string) {
		for _, h := range s.History[0] {
			if h.Kind == EventUnhealthy || h.Kind == EventHealthy {
				out = append(out, string(h.Kind))
			}
		}
		return out
	}
	for _, tick := range []Tick{at(), at(FaultDiskFull.With("/d")), at(FaultDiskFull.With("/d")), at(), at()} {
		s, _ = play(t, s, tick)
	}
	if got := strings.Join(kinds(), " "); got != "unhealthy healthy" {
		t.Errorf("history %q", got)
	}
	if r := s.Nodes["b"].Report; !r.UnhealthyAt.Equal(epochZero) || r.IsUnhealthy() {
		t.Errorf("report %+v", r)
	}
	if !s.Groups[0].UnhealthyFailoverAt.IsZero() {
		t.Error("the group was never taken from anybody")
	}
	s, res := play(t, s, GroupSet{Group: 0, Values: SettingValues{"failover_on_unhealthy": "false"}})
	if !res.OK || !s.Groups[0].KeepUnhealthy {
		t.Errorf("%+v", res)
	}
}

func TestArbiterCannotWriteToHistory(t *testing.T) {
	s, _ := play(t, NewState(), boot, Join{node("x", NoGroup), "t"})
	s, res := play(t, s, Tick{Reports: map[NodeID]Report{"x": {Conditions: Conditions{FaultNoSpace.With()}}}})
	if !res.OK || len(s.History) != 0 {
		t.Errorf("result %+v, history %+v", res, s.History)
	}
}
