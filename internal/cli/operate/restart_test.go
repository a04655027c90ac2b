package operate

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// TestRestartOrder checks that the standbys are restarted first, one by one, and then the primaries.
func TestRestartOrder(t *testing.T) {
	for _, tc := range []struct {
		name     string
		args     []string
		standbys []string
		groups   []fsm.GroupID
	}{
		{"a group", []string{"--group", "1"}, []string{"work1-1"}, []fsm.GroupID{1}},
		{"a standby", []string{"--node", "coord-3"}, []string{"coord-3"}, nil},
		{"a primary", []string{"--node", "work1-2"}, nil, []fsm.GroupID{1}},
		{"everything", []string{"--all"}, []string{"coord-2", "coord-3", "work1-1"}, []fsm.GroupID{0, 1}},
		{"pending restart", []string{"--all", "--pending"}, []string{"coord-3"}, nil},
		{"standbys", []string{"--all", "--role", "standby"}, []string{"coord-2", "coord-3", "work1-1"}, nil},
		{"scheduled primaries", []string{"--all", "--role", "primary", "--at", "03:00"}, nil, []fsm.GroupID{0, 1}},
		{"older version", []string{"--all", "--older-than", "15.18"}, []string{"coord-2"}, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newSwitchoverFake(func(op *fsm.Operation) {
				op.Outcome, op.Reason = fsm.Succeeded, fsm.Quote("restarted")
			})
			f.EditNode(viewtest.Coord3, func(n *fsm.Node) { n.Report.PendingRestart = true })
			for _, id := range f.Leader.State.NodeIDs() {
				f.EditNode(id, func(n *fsm.Node) { n.Report.PGVersion = 150018 })
			}
			f.EditNode(viewtest.Coord2, func(n *fsm.Node) { n.Report.PGVersion = 150017 })
			got := clitest.Invoke(t, f, "", append([]string{"restart", "--yes"}, tc.args...)...)
			var groups []fsm.GroupID
			for _, r := range f.Submitted {
				groups = append(groups, r.(fsm.OperationPut).Group)
			}
			require.Zero(t, got.Code, got)
			require.True(t, slices.Equal(f.Actions, tc.standbys), f.Actions)
			require.True(t, slices.Equal(groups, tc.groups), groups)
		})
	}
	// If parameters such as max_connections are lowered, the primary restarts first. A standby needs values that are
	// at least as high as those recorded in the primary's WAL.
	for _, args := range [][]string{{"--group", "0"}, {"--group", "0", "--pending"}} {
		var f *clitest.Fake
		f = newSwitchoverFake(func(op *fsm.Operation) {
			op.Outcome, op.Reason = fsm.Succeeded, fsm.Quote("restarted")
			if len(f.Actions) > 0 {
				t.Errorf("%v: %v restarted before the primary", args, f.Actions)
			}
		})
		f.EditNode(viewtest.Coord1, func(n *fsm.Node) { n.Report.PendingRestart, n.Report.LowersLimits = true, true })
		got := clitest.Invoke(t, f, "", append([]string{"restart", "--yes"}, args...)...)
		require.Zero(t, got.Code, "%v: %+v", args, got)
		require.Len(t, f.Submitted, 1, args)
		require.Equal(t, []string{"coord-2", "coord-3"}, f.Actions, args)
	}
	for _, args := range [][]string{
		{},
		{"--all", "--group", "1"},
		{"--all", "--at", "03:00"},
		{"--all", "--role", "leader"},
		{"--all", "--older-than", "new"},
	} {
		got := clitest.Invoke(t, clitest.NewFake(), "", append([]string{"restart", "--yes"}, args...)...)
		if got.Code != 2 {
			t.Errorf("%v: %+v", args, got)
		}
	}
	got := clitest.Invoke(t, clitest.NewFake(), "", "restart", "--group", "0", "--node", "work1-1", "--yes")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "belongs to group 1")
}

// TestStandbysRestartWithTheLowerLimits checks that a standby restarts only after it has replayed the WAL that lowers
// parameters such as max_connections. It would otherwise start with the old values.
func TestStandbysRestartWithTheLowerLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newSwitchoverFake(func(op *fsm.Operation) {
			op.Outcome, op.Reason = fsm.Succeeded, fsm.Quote("restarted")
		})
		f.EditNode(viewtest.Coord1, func(n *fsm.Node) { n.Report.PendingRestart, n.Report.LowersLimits = true, true })
		f.EditGroup(0, func(g *fsm.Group) { g.Grants = []fsm.Grant{{Epoch: g.Epoch, Timeline: 9, Fork: 5000}} })
		f.EditNode(viewtest.Coord2, func(n *fsm.Node) { n.Report.Replay, n.Report.Delay = 100, "1h" })
		f.EditNode(viewtest.Coord3, func(n *fsm.Node) { n.Report.Replay = 4999 })
		got := clitest.Invoke(t, f, "", "restart", "--yes", "--group", "0", "--pending")
		require.Equal(t, 1, got.Code, got)
		require.Contains(t, got.Err, "coord-3 has not caught up")
		require.Empty(t, f.Actions)
		f.EditNode(viewtest.Coord3, func(n *fsm.Node) { n.Report.Replay = 5000 })
		got = clitest.Invoke(t, f, "", "restart", "--yes", "--group", "0", "--pending")
		const want = "standby coord-2 still runs with the former, higher limits (such as max_connections): " +
			"it replays 1h late"
		require.Zero(t, got.Code, got)
		require.Equal(t, []string{"coord-3"}, f.Actions)
		require.Contains(t, got.Out, want)
	})
}

// TestRestartRefusedIfAServerCannotStart checks that no server is stopped if one of them would not start again.
func TestRestartRefusedIfAServerCannotStart(t *testing.T) {
	for _, id := range []fsm.NodeID{viewtest.Work1, viewtest.Work2} {
		f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
		self := *f.Nodes[viewtest.Work1].Self
		self.Report.Conditions.Add(fsm.PreloadLibraryMissing.With("pg_cron"))
		f.Nodes[id] = view.Status{Self: &self}
		got := clitest.Invoke(t, f, "", "restart", "--yes", "--group", "1")
		require.Equal(t, 1, got.Code, got)
		require.Contains(t, got.Err, "install it")
		require.LessOrEqual(t, len(f.Actions)+len(f.Submitted), 0, f.Actions)
	}
}

// TestRollingRestartStopsAtFailedStart checks that the other servers keep running, and that the error gives the cause.
func TestRollingRestartStopsAtFailedStart(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	f.OnRestart = func(n fsm.Node) {
		f.EditNode(n.ID, func(n *fsm.Node) {
			n.Report.State = "stopped"
			n.Report.Conditions = fsm.Conditions{fsm.StartFails.With(), fsm.ActionFailed.With("could not map memory")}
		})
	}
	got := clitest.Invoke(t, f, "", "restart", "--yes", "--all")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "could not map memory")
	require.Len(t, f.Actions, 1)
	require.Empty(t, f.Submitted)
}

// TestRollingRestartStopsAtRevertedParameters checks that no other server is restarted after one could not start with
// the new parameters, unless the operator names that other server.
func TestRollingRestartStopsAtRevertedParameters(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	f.OnRestart = func(n fsm.Node) {
		f.EditNode(n.ID, func(n *fsm.Node) { n.Report.Conditions.Add(fsm.SettingsReverted.With("huge_pages", 0, "")) })
	}
	got := clitest.Invoke(t, f, "", "restart", "--yes", "--group", "0")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "is running again, but PostgreSQL failed to start with huge_pages")
	require.Len(t, f.Actions, 1)
	require.Empty(t, f.Submitted)
	f.OnRestart = nil
	got = clitest.Invoke(t, f, "", "restart", "--yes", "--group", "0")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "nothing was restarted")
	require.Len(t, f.Actions, 1)
	if got := clitest.Invoke(t, f, "", "restart", "--yes", "--node", "coord-3"); got.Code != 0 || len(f.Actions) != 2 {
		t.Errorf("%+v, restarted %v", got, f.Actions)
	}
}

// TestLastRunningServerIsNotRestarted checks that --force is required if the group's other server fails to start.
func TestLastRunningServerIsNotRestarted(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	f.EditNode(viewtest.Work1, func(n *fsm.Node) {
		n.Report.State = "stopped"
		n.Report.Conditions = fsm.Conditions{fsm.StartFails.With(), fsm.ActionFailed.With("no such group")}
	})
	got := clitest.Invoke(t, f, "", "restart", "--yes", "--node", "work1-2")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "work1-1 does not start (no such group)")
	require.Empty(t, f.Submitted)
	got = clitest.Invoke(t, f, "", "restart", "--yes", "--force", "--node", "work1-2")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Len(t, f.Submitted, 1)
}

// TestRestartAllOrNothing checks that no standby is restarted if a later step of the restart would be refused.
func TestRestartAllOrNothing(t *testing.T) {
	for _, tc := range []struct {
		name    string
		edit    func(*fsm.Group)
		args    []string
		wantErr string // empty if the restart succeeds
	}{
		{
			"a group without a primary", func(g *fsm.Group) { g.Lease = fsm.Lease{} },
			[]string{"--group", "1"},
			"explain --group 1",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
			g := f.Leader.State.Groups[1]
			tc.edit(&g)
			f.Leader.State.Groups[1] = g
			got := clitest.Invoke(t, f, "", append([]string{"restart", "--yes"}, tc.args...)...)
			refused := got.Code != 0
			require.Equal(t, tc.wantErr != "", refused)
			require.Contains(t, got.Err, tc.wantErr, got)
			require.False(t, refused && len(f.Actions)+len(f.Submitted) > 0, f.Actions)
		})
	}
}

// TestNoStandbyRestartsDuringASwitchover checks the refusal that protects the candidate of a running switchover.
func TestNoStandbyRestartsDuringASwitchover(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(1, func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Switchover} })
	args := []string{"restart", "--yes", "--node", "work1-1"}
	got := clitest.Invoke(t, f, "", args...)
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "a switchover of group 1 is in progress")
	require.Empty(t, f.Actions)
	if got := clitest.Invoke(t, f, "", append(args, "--force")...); got.Code != 0 || len(f.Actions) != 1 {
		t.Errorf("with --force: %+v, restarted %v", got, f.Actions)
	}
}

func TestRestartWithLowerLimitsDoesNotWaitForStoppedStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newSwitchoverFake(func(op *fsm.Operation) {
			op.Outcome, op.Reason = fsm.Succeeded, fsm.Quote("restarted")
		})
		f.EditNode(viewtest.Coord1, func(n *fsm.Node) { n.Report.PendingRestart, n.Report.LowersLimits = true, true })
		f.Leader.SinceKeepalive[viewtest.Coord2] = time.Hour
		got := clitest.Invoke(t, f, "", "restart", "--yes", "--group", "0", "--pending")
		require.Equal(t, 1, got.Code, "exit code of %+v", got)
		require.Contains(t, got.Err, "cannot restart coord-2, because the node is down")
	})
}

// TestOneStandbyTriesParametersBeforeLimitsAreLowered checks that the primary is not the first server to start with a
// new shared_buffers, although a lower limit makes it restart before the standbys.
func TestOneStandbyTriesParametersBeforeLimitsAreLowered(t *testing.T) {
	f := clitest.NewFake()
	for _, n := range f.Leader.State.Members(0) {
		f.EditNode(n.ID, func(n *fsm.Node) {
			n.Report.PendingRestart, n.Report.LowersLimits = true, n.ID == viewtest.Coord1
			n.Report.Conditions = fsm.Conditions{fsm.RestartPending.With("shared_buffers", "", "", false)}
		})
	}
	got := clitest.Invoke(t, f, "", "restart", "--group", "0", "--dry-run")
	clitest.WantPhrases(t, got.Out+got.Err, "coord-2, then coord-1, then coord-2, then coord-3")
}

func TestStandbysRestartTwiceIfLimitsAreRaisedAndLowered(t *testing.T) {
	f := clitest.NewFake()
	for _, n := range f.Leader.State.Members(0) {
		f.EditNode(n.ID, func(n *fsm.Node) { n.Report.PendingRestart = true })
	}
	f.EditNode(viewtest.Coord1, func(n *fsm.Node) { n.Report.LowersLimits, n.Report.RaisesLimits = true, true })
	got := clitest.Invoke(t, f, "", "restart", "--group", "0", "--pending", "--dry-run")
	clitest.WantPhrases(t, got.Out+got.Err, "coord-2, then coord-3, then coord-1, then coord-2, then coord-3")
}

func TestRestartRechecksDataDirectory(t *testing.T) {
	fault := fsm.DataDirPermissions.With(errors.New("mode 0777"))
	f := clitest.NewFake()
	f.DataDirFaults = map[fsm.NodeID]fsm.Condition{viewtest.Coord1: fault}
	got := clitest.Invoke(t, f, "", "restart", "--node", "coord-1", "--force", "--dry-run")
	if got.Code != 1 || !strings.Contains(got.Err, "mode 0777") {
		t.Errorf("before the audit has found the mode: %+v", got)
	}
	f = clitest.NewFake()
	f.EditNode(viewtest.Coord1, func(n *fsm.Node) { n.Report.Conditions.Add(fault) })
	if got := clitest.Invoke(t, f, "", "restart", "--node", "coord-1", "--dry-run"); got.Code != 0 {
		t.Errorf("before the audit has found the repair: %+v", got)
	}
}

func TestRestartWaitsForMoves(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	got := clitest.Invoke(t, f, "", "restart", "--all", "--role", "primary", "--yes", "--wait-moves", "10m")
	require.Zero(t, got.Code, got)
	require.Greater(t, len(f.Submitted), 1)
	for _, c := range f.Submitted {
		require.Equal(t, "10m0s", c.(fsm.OperationPut).Operation.ShardMoveWait.String())
	}
}
