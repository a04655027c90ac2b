package backup

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestBackupList(t *testing.T) {
	for name, args := range map[string]string{"backup-list": "backup list", "backup-list-js": "backup list --group 0 --output json"} {
		f := clitest.BackedUp()
		f.Leader.State.Cluster.Settings.Citus = false
		got := clitest.Invoke(t, f, "", strings.Fields(args)...)
		if got.Code != 0 || got.Err != "" {
			t.Errorf("%s: exit code %d, stderr %q", args, got.Code, got.Err)
		}
		clitest.Golden(t, name, got.Out)
	}
	if got := clitest.Invoke(t, clitest.NewFake(), "", "backup", "list"); got.Code != 1 || !strings.Contains(got.Err, "config set backup=pgbackrest") {
		t.Errorf("without a tool: %+v", got)
	}
}

func TestListsShowTheArchive(t *testing.T) {
	f := clitest.BackedUp()
	f.Leader.State.Cluster.Settings.Citus = false
	f.EditGroup(1, func(g *fsm.Group) {
		g.Archived = fsm.Archived{Timeline: 2, LSN: 0x2000000, To: viewtest.Now.Add(-time.Hour)}
		g.Backups = fsm.GroupBackups{
			Catalog: []fsm.Backup{{Label: "20260228-020000F", Full: true, Ended: viewtest.Now.AddDate(0, 0, -1)}}, Foreign: []fsm.Timeline{9},
			Gaps: []fsm.WALGap{{First: "000000020000000000000001", Segments: 1, End: 0x2000000}},
		}
	})
	clitest.Golden(t, "list-archive", clitest.Invoke(t, f, "", "list").Out+clitest.Invoke(t, f, "", "backup", "list", "--group", "1").Out)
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
		{name: "all groups", args: "backup create", want: []string{"0", "1 full"}, says: "group 1: backup done in 2m"},
		{name: "one, full", args: "backup create --group 1 --full", want: []string{"1 full"}, says: "group 1: backup done"},
		{name: "it fails", args: "backup create -g 0", failed: "no space", want: []string{"0"}, code: 1, says: "backup of group 0 failed: no space"},
		{name: "it is gone", args: "backup create -g 0", gone: true, want: []string{"0"}, code: 1, says: "no longer running"},
		{name: "refused", args: "backup create -g 0", refuse: "one is under way", want: []string{"0"}, code: 1, says: "one is under way"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := clitest.BackedUp()
			f.EditGroup(0, func(g *fsm.Group) { g.Backups.Catalog = g.Backups.Catalog[:2] }) // The newest backup is usable.
			var asked []string
			f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
				b := r.(fsm.BackupBegin)
				text := string(rune('0' + b.Group))
				if b.Full {
					text += " full"
				}
				asked = append(asked, text)
				if tc.refuse != "" {
					return fsm.Result{Reason: tc.refuse}, nil
				}
				f.EditGroup(b.Group, func(g *fsm.Group) {
					g.Backups.Run, g.Backups.Last = nil, nil
					if !tc.gone {
						run := fsm.BackupRun{ID: b.ID, Node: g.Lease.Holder, At: viewtest.Now}
						g.Backups.Last = &fsm.BackupResult{BackupRun: run, Ended: viewtest.Now.Add(2 * time.Minute), Ending: fsm.EndingOf(fsm.Quote(tc.failed))}
					}
				})
				return fsm.Result{OK: true}, nil
			}
			got := clitest.Invoke(t, f, "", strings.Fields(tc.args)...)
			if got.Code != tc.code || !strings.Contains(got.Out+got.Err, tc.says) {
				t.Errorf("%+v, want code %d and %q", got, tc.code, tc.says)
			}
			if d := cmp.Diff(tc.want, asked); d != "" {
				t.Error(d)
			}
		})
	}
}

func TestBackupVerify(t *testing.T) {
	f := clitest.BackedUp()
	if got := clitest.Invoke(t, f, "", "backup", "verify"); got.Code != 0 || !strings.Contains(got.Out, "group 1: all backups") {
		t.Errorf("%+v", got)
	}
	if d := cmp.Diff([]string{"coord-1 verify", "work1-2 verify"}, f.BackupCalls); d != "" {
		t.Errorf("asked: %s", d)
	}
	f.BackupProblems = []string{"20260228-020000F lacks a file"}
	if got := clitest.Invoke(t, f, "", "backup", "verify", "-g", "0"); got.Code != 1 || got.Out != "group 0: 20260228-020000F lacks a file\n" || got.Err != "" {
		t.Errorf("%+v", got)
	}
	f.BackupErr = errors.New("no route")
	if got := clitest.Invoke(t, f, "", "backup", "verify", "-g", "0"); got.Code != 1 || !strings.Contains(got.Err, "group 0: no route") {
		t.Errorf("%+v", got)
	}
	f.EditGroup(0, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	if got := clitest.Invoke(t, f, "", "backup", "verify"); got.Code != 1 || !strings.Contains(got.Err, "has no primary") {
		t.Errorf("%+v", got)
	}
}

func TestBackupListBeginsAtARestorePoint(t *testing.T) {
	f, hourAgo := clitest.BackedUp(), viewtest.Now.Add(-time.Hour)
	f.Leader.State.ScheduledPoints = []fsm.RestorePointRun{{From: hourAgo, To: viewtest.Now, Every: 30 * time.Second}}
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "backup", "list").Out, "Group 0 cannot be restored yet")
	f.EditGroup(1, func(g *fsm.Group) { g.Backups.Catalog = []fsm.Backup{{Ended: hourAgo.Add(7 * time.Second)}} })
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "backup", "list", "--group", "0").Out, "restore points from 2026-03-01 12:00:30", "every 30s from 2026-03-01 12:00:30")
}
