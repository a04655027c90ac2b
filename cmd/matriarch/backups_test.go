package main

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/view/viewtest"
)

// backedUp is a cluster with a backup tool: group 0 has backups, group 1 none yet.
func backedUp() *fake {
	f := newFake()
	f.st.State.Cluster.Settings.Backups.Tool = fsm.PgBackRest
	at := viewtest.Now.Add(-34 * time.Hour)
	f.group(0, func(g *fsm.Group) {
		g.Archived = fsm.Archived{Timeline: 2, LSN: 0x3000000, To: viewtest.Now.Add(-time.Minute)}
		g.Backups.Kept = []fsm.Backup{
			{Label: "20260228-020000F", Full: true, Began: at, Ended: at.Add(10 * time.Minute), Size: 3 << 30, Stored: 900 << 20},
			{Label: "20260228-020000F_20260301-020000I", Began: at.AddDate(0, 0, 1), Ended: at.AddDate(0, 0, 1).Add(time.Minute), Size: 3 << 30, Stored: 1234567},
			{Label: "20260301-030000F", Full: true, Began: at, Ended: at.Add(25 * time.Hour), Failed: "a page is torn"},
		}
	})
	f.group(1, func(g *fsm.Group) {
		g.Backups.Last = &fsm.BackupResult{Ended: viewtest.Now.Add(-time.Hour), Ending: fsm.EndingOf("no space left on device")}
		g.Backups.Run = &fsm.BackupRun{ID: "k", Node: viewtest.Work2, By: "matriarch", At: viewtest.Now.Add(-time.Minute)}
	})
	return f
}

func TestBackupList(t *testing.T) {
	for name, args := range map[string]string{"backup-list": "backup list", "backup-list-js": "backup list --group 0 --output json"} {
		f := backedUp()
		f.st.State.Cluster.Settings.Citus = false
		got := invoke(t, f, "", strings.Fields(args)...)
		if got.code != 0 || got.err != "" {
			t.Errorf("%s: exit code %d, stderr %q", args, got.code, got.err)
		}
		golden(t, name, got.out)
	}
	if got := invoke(t, newFake(), "", "backup", "list"); got.code != 1 || !strings.Contains(got.err, "config set backup=pgbackrest") {
		t.Errorf("without a tool: %+v", got)
	}
}

func TestListsShowTheArchive(t *testing.T) {
	f := backedUp()
	f.st.State.Cluster.Settings.Citus = false
	f.group(1, func(g *fsm.Group) {
		g.Archived = fsm.Archived{Timeline: 2, LSN: 0x2000000, To: viewtest.Now.Add(-time.Hour)}
		g.Backups = fsm.GroupBackups{
			Kept: []fsm.Backup{{Label: "20260228-020000F", Full: true, Ended: viewtest.Now.AddDate(0, 0, -1)}}, Foreign: []fsm.Timeline{9},
			Holes: []fsm.Hole{{First: "000000020000000000000001", Segments: 1, End: 0x2000000}},
		}
	})
	golden(t, "list-archive", invoke(t, f, "", "list").out+invoke(t, f, "", "backup", "list", "--group", "1").out)
}

func TestBackupCreate(t *testing.T) {
	for _, tc := range []struct {
		name, args, failed string
		gone               bool // another primary came
		refuse             string
		want               []string
		code               int
		says               string
	}{
		{name: "all groups", args: "backup create", want: []string{"0", "1 full"}, says: "group 1: backup done in 2m0s"},
		{name: "one, full", args: "backup create --group 1 --full", want: []string{"1 full"}, says: "group 1: backup done"},
		{name: "it fails", args: "backup create -g 0", failed: "no space", want: []string{"0"}, code: 1, says: "backup of group 0: no space"},
		{name: "it is gone", args: "backup create -g 0", gone: true, want: []string{"0"}, code: 1, says: "no longer running"},
		{name: "refused", args: "backup create -g 0", refuse: "one is under way", want: []string{"0"}, code: 1, says: "one is under way"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := backedUp()
			f.group(0, func(g *fsm.Group) { g.Backups.Kept = g.Backups.Kept[:2] }) // The newest backup is usable.
			var asked []string
			f.submit = func(r fsm.Command) (fsm.Result, error) {
				b := r.(fsm.BackupBegin)
				text := string(rune('0' + b.Group))
				if b.Full {
					text += " full"
				}
				asked = append(asked, text)
				if tc.refuse != "" {
					return fsm.Result{Reason: tc.refuse}, nil
				}
				f.group(b.Group, func(g *fsm.Group) {
					g.Backups.Run, g.Backups.Last = nil, nil
					if !tc.gone {
						run := fsm.BackupRun{ID: b.ID, Node: g.Lease.Holder, At: viewtest.Now}
						g.Backups.Last = &fsm.BackupResult{BackupRun: run, Ended: viewtest.Now.Add(2 * time.Minute), Ending: fsm.EndingOf(tc.failed)}
					}
				})
				return fsm.Result{OK: true}, nil
			}
			got := invoke(t, f, "", strings.Fields(tc.args)...)
			if got.code != tc.code || !strings.Contains(got.out+got.err, tc.says) {
				t.Errorf("%+v, want code %d and %q", got, tc.code, tc.says)
			}
			if d := cmp.Diff(tc.want, asked); d != "" {
				t.Error(d)
			}
		})
	}
}

func TestBackupVerify(t *testing.T) {
	f := backedUp()
	if got := invoke(t, f, "", "backup", "verify"); got.code != 0 || !strings.Contains(got.out, "group 1: all backups") {
		t.Errorf("%+v", got)
	}
	if d := cmp.Diff([]string{"coord-1 verify", "work1-2 verify"}, f.backups); d != "" {
		t.Errorf("asked: %s", d)
	}
	f.backupProblems = []string{"20260228-020000F lacks a file"}
	if got := invoke(t, f, "", "backup", "verify", "-g", "0"); got.code != 1 || got.out != "group 0: 20260228-020000F lacks a file\n" || got.err != "" {
		t.Errorf("%+v", got)
	}
	f.backupErr = errors.New("no route")
	if got := invoke(t, f, "", "backup", "verify", "-g", "0"); got.code != 1 || !strings.Contains(got.err, "group 0: no route") {
		t.Errorf("%+v", got)
	}
	f.group(0, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	if got := invoke(t, f, "", "backup", "verify"); got.code != 1 || !strings.Contains(got.err, "has no primary") {
		t.Errorf("%+v", got)
	}
}

// TestBackupToolIsTriedFirst: a tool that one server cannot work with is refused before it is in force.
func TestBackupToolIsTriedFirst(t *testing.T) {
	f := newFake()
	if got := invoke(t, f, "", "config", "set", "backup=pgbackrest"); got.code != 0 || len(f.got) != 1 || f.got[0].(fsm.SettingsPut).Settings.Backups.Tool != fsm.PgBackRest {
		t.Errorf("%+v, submitted %+v", got, f.got)
	}
	slices.Sort(f.backups)
	want := []string{
		"coord-1 check", "coord-1 prepare", "coord-2 check", "coord-3 check", "work1-1 check", "work1-2 check",
		"work1-2 prepare",
	}
	if d := cmp.Diff(want, f.backups); d != "" {
		t.Errorf("asked: %s", d)
	}
	f = newFake()
	f.backupErr = errors.New("pgbackrest is not installed")
	if got := invoke(t, f, "", "config", "set", "backup=pgbackrest"); got.code != 1 || !strings.Contains(got.err, "nothing was changed: pgbackrest is not installed") || len(f.got) != 0 {
		t.Errorf("%+v, submitted %+v", got, f.got)
	}
	if got := invoke(t, f, "", "config", "set", "ttl=30s"); got.code != 0 {
		t.Errorf("another setting: %+v", got)
	}
}
