package backup

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/progress"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// recoverable is a cluster whose group 1 has a backup that ended a day ago.
func recoverable() *clitest.Fake {
	f := clitest.NewFake()
	f.Leader.State.Cluster.Settings.Backups.Tool, f.Leader.State.Cluster.Settings.Citus = fsm.PgBackRest, false
	f.EditGroup(1, func(g *fsm.Group) {
		last, _ := g.LastGrant()
		g.Backups.Catalog = []fsm.Backup{{Label: "f", Full: true, Ended: viewtest.Now.Add(-24 * time.Hour), Timeline: last.Timeline}}
	})
	return f
}

func TestRestoreTimes(t *testing.T) {
	f := recoverable()
	at := viewtest.Now.Add(-time.Hour).UTC()
	f.EditGroup(1, func(g *fsm.Group) {
		g.Backups.Gaps = []fsm.WALGap{{First: "000000020000000000000007", End: 1 << 27}}
		g.PastRestores = []fsm.PastRestore{{To: at.Add(-3 * time.Hour), From: at.Add(-time.Hour)}}
	})
	for to, want := range map[string]string{
		at.Format(time.DateTime + " MST"):                       "back to " + render.Time(at),
		at.Format("2006-01-02 15:04 UTC"):                       "back to " + render.Time(at),
		render.Time(at):                                         "back to " + render.Time(at),
		at.Format(time.RFC3339):                                 "Nothing was changed",
		at.Add(-2 * time.Hour).Format(time.DateTime + " MST"):   "has taken " + render.Time(at.Add(-2*time.Hour)) + " back",
		at.Add(-200 * time.Hour).Format(time.DateTime + " MST"): "is before the first backup",
		at.Add(2 * time.Hour).Format(time.DateTime + " MST"):    "is in the future",
		at.Format("2006-01-02 15:04:05") + " JST":               "is not a time",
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
		t.Errorf("a dry run asked for %+v", f.Submitted)
	}
}

// TestRestoreGoesOn: Ctrl-C ends the waiting, and says that the restore does not end with it.
func TestRestoreGoesOn(t *testing.T) {
	f := recoverable()
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		f.EditGroup(1, func(g *fsm.Group) { g.Restore = &fsm.Restore{ID: r.(fsm.RestoreBegin).ID} })
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", viewtest.Now.Add(-time.Hour).Format(time.RFC3339), "--yes")
	if got.Code != 1 || !strings.Contains(got.Err, "it continues in the background") || !strings.Contains(got.Err, "--abort") {
		t.Errorf("%+v", got)
	}
}

func TestRestoreShowsProgress(t *testing.T) {
	f := recoverable()
	maker := f.Nodes[viewtest.Work2]
	maker.Progress = progress.Stats{Activity: "replaying WAL", Done: 1 << 30, Total: 4 << 30, Rate: 50 << 20, Left: time.Minute}
	f.Nodes[viewtest.Work2] = maker
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		f.EditGroup(1, func(g *fsm.Group) { g.Restore = &fsm.Restore{ID: r.(fsm.RestoreBegin).ID, Node: viewtest.Work2} })
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	got := clitest.Invoke(t, f, "", "restore", "--group", "1", "--to", "latest", "--yes")
	if !strings.Contains(got.Err, "group 1: replaying WAL [##........] 25 %, 1.0 of 4.0 GB, 50.0 MB/s, 60 s left\n") {
		t.Errorf("%+v", got)
	}
}
