package main

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/progress"
	"matriarch/internal/view/viewtest"
)

// recoverable is a cluster whose group 1 has a backup that ended a day ago.
func recoverable() *fake {
	f := newFake()
	f.st.State.Cluster.Settings.Backups.Tool, f.st.State.Cluster.Settings.Citus = fsm.PgBackRest, false
	f.group(1, func(g *fsm.Group) {
		last, _ := g.LastGrant()
		g.Backups.Kept = []fsm.Backup{{Label: "f", Full: true, Ended: viewtest.Now.Add(-24 * time.Hour), Timeline: last.Timeline}}
	})
	return f
}

func TestRestoreTimes(t *testing.T) {
	f := recoverable()
	at := viewtest.Now.Add(-time.Hour).UTC()
	f.group(1, func(g *fsm.Group) {
		g.Backups.Holes = []fsm.Hole{{First: "000000020000000000000007", End: 1 << 27}}
		g.Returns = []fsm.Return{{To: at.Add(-3 * time.Hour), From: at.Add(-time.Hour)}}
	})
	for to, want := range map[string]string{
		at.Format(time.DateTime + " MST"):                       "back to " + stamp(at),
		at.Format("2006-01-02 15:04 UTC"):                       "back to " + stamp(at),
		stamp(at):                                               "back to " + stamp(at),
		at.Format(time.RFC3339):                                 "Nothing was changed",
		at.Add(-2 * time.Hour).Format(time.DateTime + " MST"):   "has taken " + stamp(at.Add(-2*time.Hour)) + " back",
		at.Add(-200 * time.Hour).Format(time.DateTime + " MST"): "is before the first backup",
		at.Add(2 * time.Hour).Format(time.DateTime + " MST"):    "is in the future",
		at.Format("2006-01-02 15:04:05") + " JST":               "is not a time",
		"yesterday":                              "there is no restore point",
		at.Add(time.Minute).Format(time.RFC3339): "before the missing WAL segment 000000020000000000000007",
		"latest":                                 "from backup f",
		at.Format("2006-01-02 15:04:05.000-07"):  "Nothing was changed",
	} {
		got := invoke(t, f, "", "restore", "--group", "1", "--to", to, "--dry-run")
		if !strings.Contains(got.out+got.err, want) {
			t.Errorf("%s: %+v, want %q", to, got, want)
		}
	}
	if len(f.got) > 0 {
		t.Errorf("a dry run asked for %+v", f.got)
	}
}

// TestRestoreGoesOn: Ctrl-C ends the waiting, and says that the restore does not end with it.
func TestRestoreGoesOn(t *testing.T) {
	f := recoverable()
	f.submit = func(r fsm.Command) (fsm.Result, error) {
		f.group(1, func(g *fsm.Group) { g.Restore = &fsm.Restore{ID: r.(fsm.RestoreBegin).ID} })
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	got := invoke(t, f, "", "restore", "--group", "1", "--to", viewtest.Now.Add(-time.Hour).Format(time.RFC3339), "--yes")
	if got.code != 1 || !strings.Contains(got.err, "it continues in the background") || !strings.Contains(got.err, "--abort") {
		t.Errorf("%+v", got)
	}
}

func TestRestoreShowsProgress(t *testing.T) {
	f := recoverable()
	maker := f.nodes[viewtest.Work2]
	maker.Progress = progress.Figures{What: "replaying WAL", Done: 1 << 30, Total: 4 << 30, Rate: 50 << 20, Left: time.Minute}
	f.nodes[viewtest.Work2] = maker
	f.submit = func(r fsm.Command) (fsm.Result, error) {
		f.group(1, func(g *fsm.Group) { g.Restore = &fsm.Restore{ID: r.(fsm.RestoreBegin).ID, Node: viewtest.Work2} })
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	got := invoke(t, f, "", "restore", "--group", "1", "--to", "latest", "--yes")
	if !strings.Contains(got.err, "group 1: replaying WAL [##........] 25 %, 1.0 of 4.0 GB, 50.0 MB/s, 60 s left\n") {
		t.Errorf("%+v", got)
	}
}
