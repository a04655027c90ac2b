package config

import (
	"slices"
	"strings"
	"testing"
	"time"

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
		if got.Code == 0 || !strings.Contains(got.Err, c.want) || len(f.Actions) > 0 ||
			f.Leader.State.Cluster.Parameters.Revision != 0 {
			t.Errorf("%v: %+v", c.args, got)
		}
	}
	got := clitest.Invoke(t, f, "", append(args, "--yes")...)
	now := f.Leader.State.Cluster.Parameters.Scopes[scope]
	if got.Code != 0 || now.Values["max_connections"] != "300" ||
		!now.Until.Equal(viewtest.Now.Add(2*time.Hour).Truncate(time.Second)) ||
		!slices.Equal(f.Actions, []string{"coord-2"}) {
		t.Errorf("%+v: %+v, restarted %v", got, now, f.Actions)
	}
	got = clitest.Invoke(t, f, "", "list")
	if !strings.Contains(got.Out, "is testing new values of max_connections for another") {
		t.Errorf("%+v", got)
	}
	got = clitest.Invoke(t, f, "", "config", "try", "--end", "--node", "coord-2")
	if got.Code != 0 || f.Leader.State.HasTrial(viewtest.Coord2) {
		t.Errorf("%+v", got)
	}
	got = clitest.Invoke(t, f, "", "config", "rollback")
	if got.Code != 0 || f.Leader.State.HasTrial(viewtest.Coord2) || !strings.Contains(got.Out, "nothing to change") {
		t.Errorf("%+v", got)
	}
	f.OnRestart = func(n fsm.Node) {
		f.EditNode(n.ID, func(n *fsm.Node) {
			n.Report.Conditions.Add(fsm.SettingsReverted.With("max_connections", 0, ""))
		})
	}
	got = clitest.Invoke(t, f, "", append(args, "--yes")...)
	if got.Code == 0 || !strings.Contains(got.Err, "the trial has ended") || f.Leader.State.HasTrial(viewtest.Coord2) {
		t.Errorf("%+v", got)
	}
}
