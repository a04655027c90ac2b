package config

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// TestTryParameters checks that one standby tries a value, and is restarted if the value requires that. If the standby
// cannot start with the value, the value is removed immediately.
func TestTryParameters(t *testing.T) {
	f := newParameterFake(t)
	f.Leader.At = viewtest.Now
	scope := fsm.TrialScope(viewtest.Coord2)
	args := []string{"config", "try", "-p", "max_connections=300", "--node", "coord-2"}
	for _, c := range []struct {
		args []string
		want string
	}{
		{args, "not confirmed"},
		{[]string{"config", "try", "--node", "coord-2"}, "or --end"},
		{append(args, "--end"), "or --end"},
		{append(args, "--for", "0s"), "must be positive"},
		{[]string{"config", "try", "-p", "max_connections=null", "--node", "coord-2"}, "no parameters left"},
		{[]string{"config", "try", "-p", "work_mem=1MB", "--node", "coord-1"}, "coord-1 is a primary"},
		{[]string{"config", "try", "-p", "wrk_mem=1MB", "--node", "coord-2"}, "no such parameter"},
	} {
		got := clitest.Invoke(t, f, "", c.args...)
		require.NotZero(t, got.Code, "%v: %+v", c.args, got)
		require.Contains(t, got.Err, c.want, c.args)
		require.Empty(t, f.Actions, c.args)
		require.Zero(t, f.Leader.State.Cluster.Parameters.Revision, c.args)
	}
	got := clitest.Invoke(t, f, "", append(args, "--yes")...)
	now := f.Leader.State.Cluster.Parameters.Scopes[scope]
	require.Zero(t, got.Code, got)
	require.Equal(t, "300", now.Values["max_connections"], now)
	require.True(t, now.Until.Equal(viewtest.Now.Add(2*time.Hour).Truncate(time.Second)), now)
	require.Equal(t, []string{"coord-2"}, f.Actions)
	got = clitest.Invoke(t, f, "", "list")
	require.Contains(t, got.Out, "is testing new values of max_connections for another")
	got = clitest.Invoke(t, f, "", "config", "try", "--end", "--node", "coord-2")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.False(t, f.Leader.State.HasTrial(viewtest.Coord2), "HasTrial")
	got = clitest.Invoke(t, f, "", "config", "rollback")
	require.Zero(t, got.Code, got)
	require.False(t, f.Leader.State.HasTrial(viewtest.Coord2))
	require.Contains(t, got.Out, "nothing to change")
	f.OnRestart = func(n fsm.Node) {
		f.EditNode(n.ID, func(n *fsm.Node) {
			n.Report.Conditions.Add(fsm.SettingsReverted.With("max_connections", 0, ""))
		})
	}
	got = clitest.Invoke(t, f, "", append(args, "--yes")...)
	require.NotZero(t, got.Code, got)
	require.Contains(t, got.Err, "the trial has ended")
	require.False(t, f.Leader.State.HasTrial(viewtest.Coord2))
}
