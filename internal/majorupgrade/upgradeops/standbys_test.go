package upgradeops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/convert"
)

func TestPlanSaysWhichStandbysAreCloned(t *testing.T) {
	const differs, relinkTime = "data_checksums differs", 3 * time.Second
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
		"one is delayed":     {"1h", nil, 1, relinkTime, "If it cannot, writes have no second copy"},
		"delayed and cloned": {"1h", map[fsm.NodeID]string{"b": differs}, 2, 0, "are cloned. To make commits wait"},
	} {
		s := fsm.NewState()
		s.Groups[0] = fsm.Group{}
		for id, delay := range map[fsm.NodeID]string{"a": "", "b": "", "c": tc.delayOfC} {
			report := fsm.Report{State: fsm.StateStreaming, Delay: delay, Flushed: fsm.WALPosition{LSN: 1}}
			s.Nodes[id] = fsm.Node{ID: id, Name: string(id), Report: report}
		}
		s.Cluster.ActiveProtocol = fsm.Protocol
		p := GroupPlan{CloneTime: time.Hour, RelinkTime: relinkTime}
		p.planStandbys(s, "a", tc.reasons)
		require.Len(t, p.Warnings, tc.wantWarnings, name)
		require.Equal(t, tc.wantWait, p.EstimateStandbyWait(), name)
		require.Contains(t, p.DescribeStandbys(s.Label(0)), tc.wantWords, name)
	}
}

func TestMaxPauseCountsWaitForStandby(t *testing.T) {
	large := convert.Findings{DeltaSize: 1 << 30, DeltaTime: 30 * time.Second}
	for name, tc := range map[string]struct {
		group       fsm.Group
		rehearsal   convert.Findings
		cloneReason string
		wantRefusal string
	}{
		"relink":              {},
		"strict relink":       {group: fsm.Group{Strict: true}},
		"clone":               {cloneReason: "differs", wantRefusal: "about 1h10s"},
		"clone, strict=false": {group: fsm.Group{StrictOff: true}, cloneReason: "differs"},
		"large catalogs":      {rehearsal: large, wantRefusal: "about 1m23s"},
		"large, strict=false": {group: fsm.Group{StrictOff: true}, rehearsal: large},
	} {
		s := fsm.NewState()
		for _, id := range []fsm.NodeID{"a", "b", "c"} {
			report := fsm.Report{State: fsm.StateStreaming, Flushed: fsm.WALPosition{LSN: 1}}
			s.Nodes[id] = fsm.Node{ID: id, Report: report}
		}
		p := GroupPlan{Group: tc.group, Outage: 10 * time.Second, CloneTime: time.Hour}
		p.RelinkTime = estimateRelink(tc.rehearsal)
		p.planStandbys(s, "a", map[fsm.NodeID]string{"b": tc.cloneReason, "c": tc.cloneReason})
		if err := checkPause([]GroupPlan{p}, DefaultMaxPause); tc.wantRefusal == "" {
			require.NoError(t, err, name)
		} else {
			require.ErrorContains(t, err, tc.wantRefusal, name)
		}
	}
}
