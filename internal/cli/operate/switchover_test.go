package operate

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// newSwitchoverFake returns a cluster that immediately finishes each operation that is not scheduled. The function end
// sets the operation's outcome.
func newSwitchoverFake(end func(op *fsm.Operation)) *clitest.Fake {
	f := clitest.NewFake()
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		if clitest.Is[fsm.OperationPut](r) && r.(fsm.OperationPut).Operation.Due.IsZero() {
			op := r.(fsm.OperationPut).Operation
			end(&op)
			f.EditGroup(r.(fsm.OperationPut).Group, func(g *fsm.Group) { g.LastOp = &op })
		}
		return fsm.Result{OK: true}, nil
	}
	return f
}

func TestSwitchover(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) {
		op.Outcome, op.PausedMS = fsm.Succeeded, 142
		op.Reason = fsm.Quote("switched over group 1: work1-2 -> work1-1, writes paused 142 ms")
		op.Steps = []fsm.Step{
			{Phase: "check", DurationMS: 41},
			{Phase: "pause", DurationMS: 6},
			{Phase: "demote", DurationMS: 61},
			{Phase: "promote", DurationMS: 60},
			{Phase: "resume", DurationMS: 15},
		}
	})
	got := clitest.Invoke(t, f, "yes\n", "switchover", "--group", "1", "--candidate", "work1-1")
	if got.Code != 0 {
		t.Fatal(got)
	}
	clitest.Golden(t, "switchover", got.Out)
	put := f.Submitted[0].(fsm.OperationPut)
	want := fsm.Operation{
		ID: put.Operation.ID, Kind: fsm.Switchover, To: viewtest.Work1, By: cmdutil.Operator(),
		At: viewtest.Now,
	}
	if diff := cmp.Diff(want, put.Operation); diff != "" || put.Group != 1 {
		t.Error(diff)
	}
	if !strings.Contains(got.Err, "Primary of group 1: work1-2 -> work1-1") {
		t.Errorf("the prompt is %q", got.Err)
	}
}

// TestWaitingForRaftLeaderIsReported checks that a command says that it is waiting for a leader before it times out.
func TestWaitingForRaftLeaderIsReported(t *testing.T) {
	for _, command := range []string{"switchover", "failover"} {
		synctest.Test(t, func(t *testing.T) {
			f := clitest.NewFake()
			f.OnSubmit = func(fsm.Command) (fsm.Result, error) {
				time.Sleep(2 * cmdutil.SlowSubmitAfter)
				return fsm.Result{}, errors.New("no leader")
			}
			got := clitest.Invoke(t, f, "", command, "--group", "1", "--yes")
			require.Equal(t, 1, got.Code, got)
			require.Contains(t, got.Err, command+": still waiting: changes require a Raft leader")
			require.Contains(t, got.Err, "no leader")
		})
	}
}

// TestSwitchoverContinuesAfterInterrupt checks that Ctrl-C stops the waiting, and says that the switchover continues.
func TestSwitchoverContinuesAfterInterrupt(t *testing.T) {
	f := clitest.NewFake()
	f.OnSubmit = func(fsm.Command) (fsm.Result, error) {
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--yes")
	const want = "'matriarch list' shows it, and 'matriarch switchover --group 1 --cancel' aborts it"
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, want)
}

func TestSwitchoverValidatesArguments(t *testing.T) {
	for _, tc := range []struct {
		name string
		args []string
		in   string
		code int
		want string // part of standard error
		put  bool
	}{
		{"not confirmed", []string{"--group", "1"}, "no\n", 1, "nothing was changed", false},
		{"forced", []string{"--group", "1", "--force", "--yes"}, "", 0, "", true},
		{"no group", nil, "", 2, "--group is missing", false},
		{"unknown group", []string{"--group", "9", "--force"}, "", 1, "there is no group 9", false},
		{"unknown node", []string{"--group", "1", "--candidate", "x", "--force"}, "", 1, `there is no node "x"`, false},
		{
			"time in the past",
			[]string{"--group", "1", "--at", "2020-01-01T00:00:00Z", "--force"},
			"", 1, "is in the past", false,
		},
		{"invalid time", []string{"--group", "1", "--at", "soon", "--force"}, "", 2, "is not a time", false},
		{"nothing to cancel", []string{"--group", "1", "--cancel"}, "", 1, "no switchover is scheduled", false},
		{"extra argument", []string{"--group", "1", "now"}, "", 2, "now", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
			got := clitest.Invoke(t, f, tc.in, append([]string{"switchover"}, tc.args...)...)
			require.Equal(t, tc.code, got.Code, got)
			require.Contains(t, got.Err, tc.want)
			require.Equal(t, tc.put, len(f.Submitted) > 0)
		})
	}
}

func TestSwitchoverAborted(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) {
		op.Ending = fsm.EndingOf(fsm.Quote("work1-1: its agent is not responding"))
	})
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--yes")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "aborted: work1-1: its agent is not responding")
}

func TestScheduledSwitchover(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--at", "12:30", "--yes")
	if got.Code != 0 || !strings.Contains(got.Out, "scheduled for 2026-03-02 12:30:00 CET") {
		t.Fatal(got)
	}
	op := f.Submitted[0].(fsm.OperationPut).Operation
	if want := viewtest.Now.Add(23*time.Hour + 30*time.Minute); !op.Due.Equal(want) {
		t.Errorf("due %s, want %s", op.Due, want)
	}
	f.EditGroup(1, func(g *fsm.Group) { g.Scheduled = &op })
	list := clitest.Invoke(t, f, "", "list", "--group", "1")
	if !strings.Contains(list.Out, "Group 1: switchover to the best candidate planned for 2026-03-02 12:30:00 CET") {
		t.Errorf("list does not show the scheduled switchover:\n%s", list.Out)
	}
	for _, command := range []string{"switchover", "failover", "restart"} {
		plan := clitest.Invoke(t, f, "", command, "--group", "1", "--dry-run")
		require.Contains(t, plan.Out, "warning: the switchover stays scheduled for 2026-03-02 12:30:00 CET", plan)
	}
	got = clitest.Invoke(t, f, "", "switchover", "--group", "1", "--cancel")
	drop := f.Submitted[1].(fsm.OperationDrop)
	require.Zero(t, got.Code, got)
	require.Equal(t, op.ID, drop.ID, drop)
	require.True(t, drop.Cancel, drop)
}

func TestSwitchoverDryRun(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--candidate", "work1-1", "--dry-run")
	require.Zero(t, got.Code, got)
	require.Contains(t, got.Out, "would switch over from work1-2 to work1-1; nothing was changed")
	require.Empty(t, f.Submitted)
	f.ActionErr = errors.New("work1-1: it is tagged nofailover")
	got = clitest.Invoke(t, f, "", "switchover", "--group", "1", "--candidate", "work1-1", "--dry-run")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "would be refused: work1-1: it is tagged nofailover")
	require.Empty(t, f.Submitted)
}

func TestSwitchoverWithoutCandidateIsRefusedBeforeItsPlan(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	for id, n := range f.Leader.State.Nodes {
		if n.Group == 1 && id != f.Leader.State.Groups[1].LastHolder {
			n.Report.Conditions.Add(fsm.CollationMismatch.With("app", coded.AsFormer("2.31"), "2.36"))
			f.Leader.State.Nodes[id] = n
		}
	}
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--yes")
	require.Equal(t, 1, got.Code, got)
	require.Regexp(t, `^matriarch: switchover refused: .*collation(.|\n)*HINT: .*--force'\n$`, got.Out+got.Err)
	require.Empty(t, f.Submitted)

	for _, later := range []string{"--wait-moves=10m", "--at=03:00"} {
		got = clitest.Invoke(t, f, "", "switchover", "--group", "1", "--yes", later)
		require.Zero(t, got.Code, "%s: %+v", later, got)
	}
}

// A new Raft leader has no keepalives at first. The locks that a dry run would object to may also be gone in time.
func TestSwitchoverWaitsForCandidateToRespond(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	f.ActionErr = rpc.Refusef("a transaction holds a lock on pg_dist_node")
	f.OnCluster = func(call int) view.Status {
		st := f.Leader
		if call <= 2 {
			st.SinceKeepalive = nil
		}
		return st
	}
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--yes")
	require.Zero(t, got.Code, got)
}

func TestMaintenanceModeRefusesOnceAndBeforeThePlan(t *testing.T) {
	for _, command := range []string{"switchover", "failover", "restart"} {
		f := clitest.NewFake()
		f.EditGroup(1, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} })
		got := clitest.Invoke(t, f, "", command, "--group", "1", "--yes")
		require.Regexp(t, "^matriarch: "+command, got.Err)
		require.Equal(t, 1, strings.Count(got.Err, "in maintenance mode"), got)
		require.Empty(t, f.Submitted, command)
	}
}

func TestFailoverWithoutRaftLeaderPromisesNoDuration(t *testing.T) {
	f := clitest.NewFake()
	f.Leader.Raft.Leader = ""
	got := clitest.Invoke(t, f, "no\n", "failover", "--group", "1", "--candidate", "work1-1")
	clitest.WantPhrases(t, got.Err, "no Raft leader", "runbook lost-majority")
	require.NotContains(t, got.Err, "2 s")
}

func TestSwitchoverDryRunListsInterruptedWork(t *testing.T) {
	f := clitest.BackedUp()
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--candidate", "work1-1", "--dry-run")
	clitest.WantPhrases(t, got.Out, "Sessions on the primary are terminated", "The running backup is aborted")
}

func TestSwitchoverWaitsForMoves(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--yes", "--wait-moves", "10m")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Equal(t, "10m0s", f.Submitted[0].(fsm.OperationPut).Operation.ShardMoveWait.String())
}

// TestGroupFlagIsOptionalWithOneGroup checks that --group is required only if the cluster has several groups.
func TestGroupFlagIsOptionalWithOneGroup(t *testing.T) {
	f := clitest.NewFake()
	for _, command := range []string{"switchover", "failover", "restart"} {
		got := clitest.Invoke(t, f, "", command, "--yes")
		require.Equal(t, 2, got.Code, "%s: %+v", command, got)
		require.Contains(t, got.Err, "--group is missing (groups are 0, 1)", command)
		require.Empty(t, f.Submitted, command)
	}
	for id, n := range f.Leader.State.Nodes {
		if n.Group != 0 {
			delete(f.Leader.State.Nodes, id)
		}
	}
	f.Leader.State.Groups = map[fsm.GroupID]fsm.Group{0: f.Leader.State.Groups[0]}
	got := clitest.Invoke(t, f, "", "switchover", "--dry-run", "--candidate", "coord-2")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, f.Leader.State.Name(viewtest.Coord2))
}

func TestCancelAppliesOnlyToTheNamedOperation(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(1, func(g *fsm.Group) { g.Scheduled = &fsm.Operation{ID: "r", Kind: fsm.Restart, Due: viewtest.Now} })
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--cancel")
	require.Equal(t, 1, got.Code, "switchover --cancel: %+v", got)
	require.Contains(t, got.Err, "'matriarch restart --group 1 --cancel'", "switchover --cancel")
	require.Empty(t, f.Submitted, "switchover --cancel")
	if got := clitest.Invoke(t, f, "", "restart", "--group", "1", "--cancel"); got.Code != 0 || len(f.Submitted) != 1 {
		t.Errorf("restart --cancel: %+v, submitted %v", got, f.Submitted)
	}
}

func TestDryRunOfScheduledSwitchoverPassesInMaintenanceMode(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(1, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} })
	got := clitest.Invoke(t, f, "", "switchover", "--group", "1", "--at", "03:00", "--dry-run")
	require.Zero(t, got.Code, got)
	require.Contains(t, got.Out, "would be scheduled")
	require.Empty(t, f.Submitted)
}

func TestFailoverDoesNotChooseHostThatSortsDifferently(t *testing.T) {
	f := newSwitchoverFake(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	for id, n := range f.Leader.State.Nodes {
		if n.Group == 1 && id != f.Leader.State.Groups[1].LastHolder {
			n.Report.Conditions.Add(fsm.CollationMismatch.With("app", coded.AsFormer("2.31"), "2.36"))
			f.Leader.State.Nodes[id] = n
		}
	}
	got := clitest.Invoke(t, f, "", "failover", "--group", "1", "--yes")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "matriarch failover --group 1 --candidate")
	require.Empty(t, f.Submitted)
}
