package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestHealthChangesAreRecorded checks that the state records when a node was last unhealthy, and that the history has
// one entry for each change of health.
func TestHealthChangesAreRecorded(t *testing.T) {
	s := NewState()
	for _, c := range leaseExpired {
		s, _ = applyAll(t, s, c)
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
	for _, tick := range []Tick{at(), at(FaultDiskFull.With("/d", 0)), at(FaultDiskFull.With("/d", 0)), at(), at()} {
		s, _ = applyAll(t, s, tick)
	}
	if got := strings.Join(kinds(), " "); got != "unhealthy healthy" {
		t.Errorf("history %q", got)
	}
	if r := s.Nodes["b"].Report; !r.UnhealthyAt.Equal(testTime) || r.IsUnhealthy() {
		t.Errorf("report %+v", r)
	}
	s, res := applyAll(t, s, setGroup("failover_on_unhealthy", "false"))
	require.True(t, res.OK, "result: %+v", res)
	require.True(t, s.Groups[0].KeepUnhealthy, "KeepUnhealthy")
}

func TestArbiterCannotWriteToHistory(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot, Join{Node: node("x", NoGroup), Token: "t"})
	s, res := applyAll(t, s, Tick{Reports: map[NodeID]Report{"x": {Conditions: Conditions{FaultNoSpace.With()}}}})
	if !res.OK || len(s.History) != 0 {
		t.Errorf("result %+v, history %+v", res, s.History)
	}
}
