package restartguard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
)

func TestCheckPrimary(t *testing.T) {
	s := viewtest.Status(viewtest.Coord1).State.WithParameters(fsm.ClusterScope, fsm.Parameters{})
	server := func(state fsm.NodeState, conditions ...fsm.Condition) Server {
		report := fsm.Report{State: state, Conditions: conditions, Parameters: s.Cluster.Parameters.Revision}
		return Server{Node: viewtest.Coord2, Report: report}
	}
	pending := fsm.RestartPending.With("max_connections", "", "", false)
	unchanged, changed := server(fsm.StateRunning), server(fsm.StateRunning, pending)
	streaming, waiting := server(fsm.StateStreaming), server(fsm.StateStreaming, pending)
	starting, down := server(fsm.StateStarting), Server{Node: viewtest.Coord3}
	stopping, outdated := streaming, streaming
	stopping.IsRestarting, outdated.Report.Parameters = true, 0
	recorded := s.Nodes[viewtest.Coord1]
	recorded.Report = changed.Report
	s.Nodes[viewtest.Coord1] = recorded
	const untried, last = "no standby has started with the new value of max_connections", "no server would be left"
	for name, tc := range map[string]struct {
		primary  Server
		standbys []Server
		want     string
	}{
		"no change":                    {unchanged, []Server{streaming}, "<nil>"},
		"no change, standby down":      {unchanged, []Server{down}, "<nil>"},
		"no standby":                   {changed, nil, "<nil>"},
		"one standby has the value":    {changed, []Server{waiting, streaming}, "<nil>"},
		"no standby has restarted":     {changed, []Server{waiting, waiting}, untried},
		"standby is still starting":    {changed, []Server{waiting, starting}, untried},
		"standby down":                 {changed, []Server{down}, untried},
		"primary does not answer":      {down, []Server{waiting}, untried},
		"no answer, value was tried":   {down, []Server{streaming}, "<nil>"},
		"standby has an old revision":  {changed, []Server{outdated}, untried},
		"primary has an old revision":  {outdated, []Server{streaming}, "has not read the latest parameters"},
		"all restart simultaneously":   {unchanged, []Server{stopping, starting}, last},
		"one standby keeps on running": {unchanged, []Server{stopping, streaming}, "<nil>"},
		"primary is damaged": {
			server(fsm.StateRunning, fsm.DataDamaged.With("PG_VERSION is empty")), nil,
			"PG_VERSION is empty; nothing was restarted",
		},
		"standby has fallen back": {
			changed, []Server{server(fsm.StateStreaming, fsm.Condition{Code: fsm.SettingsReverted.Code()})}, untried,
		},
	} {
		tc.primary.Node = viewtest.Coord1
		if got := fmt.Sprint(CheckPrimary(s, tc.primary, tc.standbys)); !strings.Contains(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestStandbyDoesNotRestartTogetherWithPrimary(t *testing.T) {
	s := viewtest.Status(viewtest.Coord1).State
	g := s.Groups[0]
	g.Op = &fsm.Operation{Kind: fsm.Restart, Phase: fsm.Check}
	s.Groups[0] = g
	own, other := CheckStandby(s, 0), CheckStandby(s, 1)
	require.Error(t, own, "the restarting group")
	require.NoError(t, other, "the restarting group")
}

func TestRefusalOfDamagedServerNamesRemedy(t *testing.T) {
	s := viewtest.Status(viewtest.Coord1).State
	for id, want := range map[fsm.NodeID]string{
		viewtest.Coord1: "' and then 'matriarch reinit coord-1'",
		viewtest.Coord2: "clone the node again with 'matriarch reinit coord-2'",
	} {
		got := fmt.Sprint(CheckBlockers(s, id, fsm.Conditions{fsm.DataDamaged.With("PG_VERSION is empty")}))
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
