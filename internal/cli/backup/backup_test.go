package backup

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/progress"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestBackupList(t *testing.T) {
	for name, args := range map[string]string{
		"backup-list":    "backup list",
		"backup-list-js": "backup list --group 0 --output json",
	} {
		f := clitest.BackedUp()
		f.Leader.State.Cluster.Settings.Citus = false
		got := clitest.Invoke(t, f, "", strings.Fields(args)...)
		if got.Code != 0 || got.Err != "" {
			t.Errorf("%s: exit code %d, stderr %q", args, got.Code, got.Err)
		}
		clitest.Golden(t, name, got.Out)
	}
	got := clitest.Invoke(t, clitest.NewFake(), "", "backup", "list")
	if got.Code != 1 || !strings.Contains(got.Err, "config set backup=pgbackrest") {
		t.Errorf("without a tool: %+v", got)
	}
}

func TestBackupListShowsProgress(t *testing.T) {
	f := clitest.BackedUp()
	f.EditGroup(0, func(g *fsm.Group) { g.Backups.Run = &fsm.BackupRun{Node: viewtest.Coord1, At: viewtest.Now} })
	own := f.Nodes[viewtest.Coord1]
	own.Progress = progress.Stats{Activity: "backing up", Done: 1 << 20, Total: 4 << 20}
	f.Nodes[viewtest.Coord1] = own
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "backup", "list").Out, "Progress: backing up [##........] 25 %")
}

func TestListsShowTheArchive(t *testing.T) {
	f := clitest.BackedUp()
	f.Leader.State.Cluster.Settings.Citus = false
	f.EditGroup(1, func(g *fsm.Group) {
		g.Archived = fsm.Archived{Timeline: 2, LSN: 0x2000000, To: viewtest.Now.Add(-time.Hour)}
		g.Backups = fsm.GroupBackups{
			Catalog: []fsm.Backup{{Label: "20260228-020000F", Full: true, Ended: viewtest.Now.AddDate(0, 0, -1)}},
			Foreign: []fsm.Timeline{9},
			Gaps:    []fsm.WALGap{{First: "000000020000000000000001", Segments: 1, End: 0x2000000}},
		}
	})
	members := clitest.Invoke(t, f, "", "list")
	backups := clitest.Invoke(t, f, "", "backup", "list", "--group", "1")
	clitest.Golden(t, "list-archive", members.Out+backups.Out)
}

func TestBackupCreate(t *testing.T) {
	for _, tc := range []struct {
		name, args, failed string
		gone               bool // The backup disappears, as after a change of primary.
		isRunning          bool // Group 1 has a backup in progress.
		refuse             string
		want               []string
		code               int
		wantText           string
	}{
		{
			name: "all groups", args: "backup create", want: []string{"0", "1 full"},
			wantText: "group 1: backup done in 2m",
		},
		{
			name: "one of the groups is busy", args: "backup create", isRunning: true, code: 1,
			wantText: "a backup of group 1",
		},
		{
			name: "full backup of one group", args: "backup create --group 1 --full", want: []string{"1 full"},
			wantText: "group 1: backup done",
		},
		{
			name: "backup fails", args: "backup create -g 0", failed: "no space", want: []string{"0"}, code: 1,
			wantText: "backup of group 0 failed: no space",
		},
		{
			name: "backup disappears", args: "backup create -g 0", gone: true, want: []string{"0"}, code: 1,
			wantText: "no longer running",
		},
		{
			name: "refused", args: "backup create -g 0", refuse: "a backup is running", want: []string{"0"}, code: 1,
			wantText: "a backup is running",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := clitest.BackedUp()
			// The newest backup is usable.
			f.EditGroup(0, func(g *fsm.Group) { g.Backups.Catalog = g.Backups.Catalog[:2] })
			if !tc.isRunning {
				f.EditGroup(1, func(g *fsm.Group) { g.Backups.Run = nil })
			}
			var requested []string
			f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
				b := r.(fsm.BackupBegin)
				text := string(rune('0' + b.Group))
				if b.Full {
					text += " full"
				}
				requested = append(requested, text)
				if tc.refuse != "" {
					return fsm.Result{Reason: tc.refuse}, nil
				}
				f.EditGroup(b.Group, func(g *fsm.Group) {
					g.Backups.Run, g.Backups.Last = nil, nil
					if !tc.gone {
						run := fsm.BackupRun{ID: b.ID, Node: g.Lease.Holder, At: viewtest.Now}
						g.Backups.Last = &fsm.BackupResult{
							BackupRun: run,
							Ended:     viewtest.Now.Add(2 * time.Minute),
							Ending:    fsm.EndingOf(fsm.Quote(tc.failed)),
						}
					}
				})
				return fsm.Result{OK: true}, nil
			}
			got := clitest.Invoke(t, f, "", strings.Fields(tc.args)...)
			if got.Code != tc.code || !strings.Contains(got.Out+got.Err, tc.wantText) {
				t.Errorf("%+v, want code %d and %q", got, tc.code, tc.wantText)
			}
			if d := cmp.Diff(tc.want, requested); d != "" {
				t.Error(d)
			}
		})
	}
}

func TestBackupVerify(t *testing.T) {
	f := clitest.BackedUp()
	got := clitest.Invoke(t, f, "", "backup", "verify")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, "group 1: all backups")
	if d := cmp.Diff([]string{"coord-1 verify", "work1-2 verify"}, f.BackupCalls); d != "" {
		t.Errorf("calls (-want +got): %s", d)
	}
	f.BackupProblems = []string{"20260228-020000F is missing a file"}
	got = clitest.Invoke(t, f, "", "backup", "verify", "-g", "0")
	require.Equal(t, 1, got.Code, got)
	require.Equal(t, "group 0: 20260228-020000F is missing a file\n", got.Out)
	require.Empty(t, got.Err)
	f.BackupErr = errors.New("no route")
	got = clitest.Invoke(t, f, "", "backup", "verify", "-g", "0")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "group 0: no route")
	f.EditGroup(0, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	got = clitest.Invoke(t, f, "", "backup", "verify")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "has no primary")
}

func TestBackupListBeginsAtARestorePoint(t *testing.T) {
	f, hourAgo := clitest.BackedUp(), viewtest.Now.Add(-time.Hour)
	f.Leader.State.ScheduledPoints = []fsm.RestorePointRun{{From: hourAgo, To: viewtest.Now, Every: 30 * time.Second}}
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "backup", "list").Out, "Group 0 cannot be restored yet")
	f.EditGroup(1, func(g *fsm.Group) { g.Backups.Catalog = []fsm.Backup{{Ended: hourAgo.Add(7 * time.Second)}} })
	got := clitest.Invoke(t, f, "", "backup", "list", "--group", "0")
	clitest.WantPhrases(t, got.Out, "restore points from 2026-03-01 12:00:30", "every 30s from 2026-03-01 12:00:30")
}

func TestBackupListOmitsUnusablePoints(t *testing.T) {
	f, hourAgo := clitest.BackedUp(), viewtest.Now.Add(-time.Hour)
	at := hourAgo.Add(time.Minute)
	f.Leader.State.NamedPoints = []fsm.RestorePoint{{Name: "release", From: at, At: at}}
	check := func(when string, isListed bool) {
		t.Helper()
		if out := clitest.Invoke(t, f, "", "backup", "list").Out; strings.Contains(out, "release") != isListed {
			t.Errorf("%s:\n%s", when, out)
		}
	}
	check("a group has no backup", false)
	f.EditGroup(1, func(g *fsm.Group) { g.Backups.Catalog = []fsm.Backup{{Ended: hourAgo}} })
	check("every group has a backup", true)
	f.EditGroup(1, func(g *fsm.Group) { g.Retired, g.RetiredAt = true, at.Add(time.Minute) })
	check("a group was removed later", false)
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "backup", "list").Out, "Group 1 cannot be restored: it is retired")
}
