package backup

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// newRestorableFake returns a cluster whose group 1 has a backup that finished a day ago.
func newRestorableFake() *clitest.Fake {
	f := clitest.NewFake()
	f.Leader.State.Cluster.Settings.Backups.Tool, f.Leader.State.Cluster.Settings.Citus = fsm.PgBackRest, false
	f.EditGroup(1, func(g *fsm.Group) {
		last, _ := g.LastGrant()
		g.Backups.Catalog = []fsm.Backup{
			{Label: "f", Full: true, Ended: viewtest.Now.Add(-24 * time.Hour), Timeline: last.Timeline},
		}
	})
	return f
}

func TestRestoreTimes(t *testing.T) {
	f := newRestorableFake()
	at := viewtest.Now.Add(-time.Hour).UTC()
	f.EditGroup(1, func(g *fsm.Group) {
		g.Backups.Gaps = []fsm.WALGap{{First: "000000020000000000000007", End: 1 << 27}}
		g.PastRestores = []fsm.PastRestore{{To: at.Add(-3 * time.Hour), From: at.Add(-time.Hour)}}
	})
	discarded := at.Add(-2 * time.Hour)
	for to, want := range map[string]string{
		at.Format(time.DateTime + " MST"):                       "restored to " + render.Time(at),
		at.Format("2006-01-02 15:04 UTC"):                       "restored to " + render.Time(at),
		render.Time(at):                                         "restored to " + render.Time(at),
		at.Format(time.RFC3339):                                 "Nothing was changed",
		discarded.Format(time.DateTime + " MST"):                "the period that contains " + render.Time(discarded),
		at.Add(-200 * time.Hour).Format(time.DateTime + " MST"): "is before the first backup",
		at.Add(2 * time.Hour).Format(time.DateTime + " MST"):    "is in the future",
		at.Format("2006-01-02 15:04:05") + " IST":               "unknown or ambiguous time zone",
		"yesterday":                              "there is no restore point",
		at.Add(time.Minute).Format(time.RFC3339): "before the missing WAL segment 000000020000000000000007",
		"latest":                                 "from backup f",
		at.Format("2006-01-02 15:04:05.000-07"):  "Nothing was changed",
	} {
		got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", to, "--dry-run")
		if !strings.Contains(got.Out+got.Err, want) {
			t.Errorf("%s: %+v, want %q", to, got, want)
		}
	}
	if len(f.Submitted) > 0 {
		t.Errorf("a dry run submitted %+v", f.Submitted)
	}
}

// TestRestoreContinuesAfterInterrupt checks that Ctrl-C stops the waiting, and reports that the restore continues.
func TestRestoreContinuesAfterInterrupt(t *testing.T) {
	f := newRestorableFake()
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		f.EditGroup(1, func(g *fsm.Group) { g.Restore = &fsm.Restore{ID: r.(fsm.RestoreBegin).ID} })
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	to := viewtest.Now.Add(-time.Hour).Format(time.RFC3339)
	got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", to, "--yes")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "the restore continues in the background")
	require.Contains(t, got.Err, "--abort")
}

// TestRestoreWaitsForLeaseOfLostPrimary covers a primary whose host has come back without data.
func TestRestoreWaitsForLeaseOfLostPrimary(t *testing.T) {
	f := newRestorableFake()
	f.EditNode(viewtest.Work2, func(n *fsm.Node) { n.Report = fsm.Report{State: fsm.StateStopped} })
	f.OnCluster = func(call int) view.Status {
		if call > 1 {
			f.EditGroup(1, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
		}
		return f.Leader
	}
	got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", "latest", "--dry-run")
	require.Contains(t, got.Err, "primary work1-2 is down: waiting until its lease has ended")
	require.False(t, f.Leader.State.Groups[1].HasHolder())
}

func TestRestoreShowsProgress(t *testing.T) {
	f := newRestorableFake()
	restoringNode := f.Nodes[viewtest.Work2]
	restoringNode.Progress = progress.Stats{
		Activity: "replaying WAL", Done: 1 << 30, Total: 4 << 30, Rate: 50 << 20,
		Left: time.Minute,
	}
	f.Nodes[viewtest.Work2] = restoringNode
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		f.EditGroup(1, func(g *fsm.Group) {
			g.Restore = &fsm.Restore{ID: r.(fsm.RestoreBegin).ID, Node: viewtest.Work2}
		})
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", "latest", "--yes")
	require.Contains(t, got.Err, "group 1: replaying WAL [##........] 25 %, 1.0 of 4.0 GB, 50.0 MB/s, 60 s left\n")
}

func TestRestoreNamesEveryNodeAtSetAsideLimit(t *testing.T) {
	f := newRestorableFake()
	for _, id := range []fsm.NodeID{viewtest.Work1, viewtest.Work2} {
		f.EditNode(id, func(n *fsm.Node) { n.Report.Conditions.Add(fsm.Condition{Code: fsm.AsideLimitReached}) })
	}
	got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", "latest", "--dry-run")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "is reached on work1-1, work1-2")
}

func TestRestoreWarnsOfPreparedTransactions(t *testing.T) {
	f := newRestorableFake()
	f.OnSubmit = func(c fsm.Command) (fsm.Result, error) {
		restore := fsm.Restore{ID: c.(fsm.RestoreBegin).ID, Fork: &fsm.Fork{Prepared: 20}}
		result := fsm.RestoreResult{Restore: restore, Outcome: fsm.Succeeded}
		f.EditGroup(1, func(g *fsm.Group) { g.LastRestore = &result })
		return fsm.Result{OK: true}, nil
	}
	got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", "latest", "--yes")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "contains prepared transactions (20)")
}

func TestRestorePlanShowsFractionOfSecond(t *testing.T) {
	to := viewtest.Now.Add(-time.Hour).UTC().Format(time.DateTime) + ".123 UTC"
	got := clitest.Invoke(t, newRestorableFake(), "", "restore", "--group", "1", "--to", to, "--dry-run")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, ".123 ")
}

// A scheduled restore point is written shortly before its nominal time.
func TestRestoreNamesStartOfRestorePoint(t *testing.T) {
	f := newRestorableFake()
	at := viewtest.Now.Add(-time.Hour)
	since := at.Add(-3 * time.Second)
	f.Leader.State.NamedPoints = []fsm.RestorePoint{{Name: "release", From: since, At: at}}
	f.OnSubmit = func(c fsm.Command) (fsm.Result, error) {
		plan, res := f.Leader.State.PlanRestore(c.(fsm.RestoreBegin), viewtest.Now)
		result := fsm.RestoreResult{Restore: plan[0].Restore, Outcome: fsm.Succeeded}
		f.EditGroup(1, func(g *fsm.Group) { g.LastRestore = &result })
		return res, nil
	}
	for _, flag := range []string{"--dry-run", "--yes"} {
		got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", "release", flag)
		if !strings.Contains(got.Out, render.Time(since)) {
			t.Errorf("%s: %+v", flag, got)
		}
	}
}
