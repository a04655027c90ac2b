package upgradeops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestPlanSaysWhichStandbysAreCloned(t *testing.T) {
	const differs = "data_checksums differs"
	for name, tc := range map[string]struct {
		delayOfC     string
		reasons      map[fsm.NodeID]string
		wantWarnings int
		wantWait     time.Duration
		wantWords    string
	}{
		"both are relinked":  {"", nil, 0, relinkTime, "The first commit has a standby"},
		"one is cloned":      {"", map[fsm.NodeID]string{"b": differs}, 1, relinkTime, "has a standby"},
		"both are cloned":    {"", map[fsm.NodeID]string{"b": differs, "c": differs}, 2, time.Hour, "strict=false"},
		"one is delayed":     {"1h", nil, 1, 0, "has reused its own files"},
		"delayed and cloned": {"1h", map[fsm.NodeID]string{"b": differs}, 2, 0, "are cloned. To make commits wait"},
	} {
		s := fsm.NewState()
		s.Groups[0] = fsm.Group{}
		for id, delay := range map[fsm.NodeID]string{"a": "", "b": "", "c": tc.delayOfC} {
			report := fsm.Report{State: fsm.StateStreaming, Delay: delay, Flushed: fsm.WALPosition{LSN: 1}}
			s.Nodes[id] = fsm.Node{ID: id, Name: string(id), Report: report}
		}
		s.Cluster.ActiveProtocol = fsm.Protocol
		p := GroupPlan{CloneTime: time.Hour}
		p.planStandbys(s, "a", tc.reasons)
		require.Len(t, p.Warnings, tc.wantWarnings, name)
		require.Equal(t, tc.wantWait, p.EstimateStandbyWait(), name)
		require.Contains(t, p.DescribeStandbys(s.Label(0)), tc.wantWords, name)
	}
}
