package decide

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
)

func at(text string) time.Time {
	t, err := time.Parse("2 15:04", text)
	if err != nil {
		panic(err)
	}
	return t.AddDate(2026, 2, 0)
}

// catalogOf returns a catalog of backups with the given start times, such as "3 01:30 full".
func catalogOf(all ...string) (out []fsm.Backup) {
	for _, text := range all {
		when, full := strings.CutSuffix(text, " full")
		out = append(out, fsm.Backup{Label: text, Full: full, Began: at(when)})
	}
	return out
}

// interrupted is the result of a backup that was interrupted.
var interrupted = &fsm.BackupResult{
	At: at("4 01:30"), Ended: at("4 01:40"), Outcome: fsm.Interrupted,
}

// backupResult returns the result of a finished backup. The argument failed is its error message, if any.
func backupResult(began, end, failed string) *fsm.BackupResult {
	return &fsm.BackupResult{
		At: at(began), Ended: at(end), Ending: fsm.EndingOf(fsm.Quote(failed)),
	}
}

func TestBackupsDue(t *testing.T) {
	running := &fsm.BackupRun{ID: "k", Node: "a", Epoch: ep(1)}
	failed, succeeded := backupResult("4 01:30", "4 01:40", "why"), backupResult("4 01:30", "4 01:40", "")
	for _, tc := range []struct {
		name string
		at   string // at is the setting backup_at.
		now  string
		have fsm.GroupBackups
		edit func(*fsm.Group)
		want string // want is "full", "changes" (incremental), the outcome of the running backup, or empty.
	}{
		{name: "the first backup starts immediately", now: "3 12:00", want: "full"},
		{name: "the first backup starts without a schedule", at: fsm.Never, now: "3 12:00", want: "full"},
		{
			name: "no later backup starts without a schedule", at: fsm.Never, now: "9 12:00",
			have: withBackups("3 12:00 full"),
		},
		{name: "before the time of day", at: "01:30", now: "4 01:29", have: withBackups("3 01:30 full")},
		{name: "at the time of day", at: "01:30", now: "4 01:30", have: withBackups("3 01:30 full"), want: "changes"},
		{name: "at the default time of day", now: "4 01:00", have: withBackups("3 01:00 full"), want: "changes"},
		{name: "only once a day", at: "01:30", now: "4 01:31", have: withBackups("3 01:30 full", "4 01:30")},
		{name: "before midnight", at: "23:30", now: "4 23:29", have: withBackups("3 23:30 full")},
		{
			name: "missed before midnight", at: "23:30", now: "5 00:10", have: withBackups("3 23:30 full"),
			want: "changes",
		},
		{name: "started before midnight", at: "23:30", now: "5 00:10", have: withBackups("3 23:30 full", "4 23:30")},
		{name: "at midnight", at: "00:00", now: "5 00:00", have: withBackups("4 00:00 full"), want: "changes"},
		{
			name: "a manual backup does not replace the scheduled one", at: "01:30", now: "4 01:30",
			have: withBackups("3 01:30 full", "3 18:00"), want: "changes",
		},
		{
			name: "a week after the last full backup", at: "01:30", now: "10 01:30",
			have: withBackups("3 01:30 full", "9 01:30"), want: "full",
		},
		{
			name: "a few minutes less than a week after it", at: "01:30", now: "10 01:30",
			have: withBackups("3 01:39 full", "9 01:30"), want: "full",
		},
		{
			name: "six days after the last full backup", at: "01:30", now: "9 01:30",
			have: withBackups("3 01:30 full", "8 01:30"), want: "changes",
		},
		{
			name: "a backup has just failed", at: "01:30", now: "4 01:50",
			have: fsm.GroupBackups{Catalog: catalogOf("3 01:30 full"), Last: failed},
		},
		{
			name: "a backup failed 15 minutes ago", at: "01:30", now: "4 01:55",
			have: fsm.GroupBackups{Catalog: catalogOf("3 01:30 full"), Last: failed}, want: "changes",
		},
		{name: "interrupted just now", now: "4 01:40", have: fsm.GroupBackups{Last: interrupted}},
		{
			name: "interrupted a minute ago", at: fsm.Never, now: "4 01:41",
			have: fsm.GroupBackups{Catalog: catalogOf("3 01:30 full"), Last: interrupted}, want: "changes",
		},
		{name: "the first backup failed", now: "4 01:55", have: fsm.GroupBackups{Last: failed}, want: "full"},
		{
			name: "the last backup is not in the catalog yet", at: "01:30", now: "4 02:30",
			have: fsm.GroupBackups{Catalog: catalogOf("3 01:30 full"), Last: succeeded},
		},
		{
			name: "the existing backup is unusable", at: "01:30", now: "4 02:30", have: withBackups("3 01:30 full"),
			edit: func(g *fsm.Group) { g.Archived.Gap = 1 }, want: "full",
		},
		{name: "no primary", now: "3 12:00", edit: freeLease},
		{name: "during a switchover", now: "3 12:00", edit: func(g *fsm.Group) { g.Op = &fsm.Operation{} }},
		{name: "maintenance", now: "3 12:00", edit: func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} }},
		{name: "a backup is running", now: "3 12:00", have: fsm.GroupBackups{Run: running}},
		{
			name: "the backup's node is no longer primary", now: "3 12:00", have: fsm.GroupBackups{Run: running},
			edit: openB, want: "interrupted",
		},
		{
			name: "the backup's primary was restarted", now: "3 12:00",
			have: fsm.GroupBackups{Run: &fsm.BackupRun{ID: "k", Node: "a"}}, want: "interrupted",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newState(func(g *fsm.Group) {
				g.Backups = tc.have
				if tc.edit != nil {
					tc.edit(g)
				}
			})
			set := &s.Cluster.Settings.Backups
			set.Tool = fsm.PgBackRest
			if tc.at != "" {
				set.At = tc.at
			}
			got := ""
			for _, c := range BackupsDue(s, at(tc.now), nil) {
				switch c := c.(type) {
				case fsm.BackupBegin:
					got += map[bool]string{true: "full", false: "changes"}[c.Full]
				case fsm.BackupOver:
					got += map[bool]string{true: "interrupted", false: c.Failed.String()}[c.Interrupted]
				}
			}
			if tc.want == "" && got != "" || !strings.HasPrefix(got, tc.want) {
				t.Errorf("%q, want %q", got, tc.want)
			}
			s.Cluster.Settings.Backups.Tool = ""
			if out := BackupsDue(s, at(tc.now), nil); (len(out) > 0) != (tc.have.Run != nil) {
				t.Errorf("without a tool: %+v", out)
			}
		})
	}
}

func TestRestoreTestsDue(t *testing.T) {
	const week = 7 * 24 * time.Hour
	tested := func(began, failed string) fsm.GroupBackups {
		test := &fsm.RestoreTest{At: at(began), Ended: at(began), Ending: fsm.EndingOf(fsm.Quote(failed))}
		return fsm.GroupBackups{Catalog: catalogOf("3 01:30 full"), LastTest: test}
	}
	running := fsm.GroupBackups{Catalog: catalogOf("3 01:30 full"), RunningTest: &fsm.RestoreTest{ID: "k", Node: "b"}}
	for _, tc := range []struct {
		name   string
		every  time.Duration
		now    string
		have   fsm.GroupBackups
		silent fsm.NodeID
		edit   func(*fsm.Group)
		want   string // want is "begin", the outcome of the running test, or empty.
	}{
		{name: "off", now: "9 12:00", have: withBackups("3 01:30 full")},
		{name: "the first test", every: week, now: "3 12:00", have: withBackups("3 01:30 full"), want: "begin"},
		{name: "no backup yet", every: week, now: "3 12:00"},
		{name: "too early", every: week, now: "9 12:00", have: tested("3 12:00", "")},
		{name: "a week later", every: week, now: "10 12:00", have: tested("3 12:00", ""), want: "begin"},
		{name: "after a failure", every: week, now: "3 13:00", have: tested("3 12:00", "why")},
		{name: "a day after a failure", every: week, now: "4 12:00", have: tested("3 12:00", "why"), want: "begin"},
		{
			name: "a backup is running", every: week, now: "3 12:00",
			have: fsm.GroupBackups{Catalog: catalogOf("3 01:30 full"), Run: &fsm.BackupRun{}},
		},
		{
			name: "maintenance", every: week, now: "3 12:00", have: withBackups("3 01:30 full"),
			edit: func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} },
		},
		{name: "a test is running", every: week, now: "3 12:00", have: running},
		{
			name: "the test's node is unreachable", now: "3 12:00", have: running, silent: "b",
			want: "node n-b, which was running the restore test, is not responding",
		},
		{
			name: "the test's node was removed", now: "3 12:00",
			have: fsm.GroupBackups{RunningTest: &fsm.RestoreTest{ID: "k", Node: "gone"}}, want: "node gone",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newState(func(g *fsm.Group) {
				g.Backups = tc.have
				if tc.edit != nil {
					tc.edit(g)
				}
			})
			s.Cluster.Settings.Backups.Tool, s.Cluster.Settings.Backups.TestEvery = fsm.PgBackRest, tc.every
			got := ""
			for _, c := range RestoreTestsDue(s, at(tc.now), func(n fsm.NodeID) bool { return n == tc.silent }) {
				switch c := c.(type) {
				case fsm.RestoreTestBegin:
					got += "begin"
				case fsm.RestoreTestOver:
					got += c.Failed.String()
				}
			}
			if tc.want == "" && got != "" || !strings.HasPrefix(got, tc.want) {
				t.Errorf("%q, want %q", got, tc.want)
			}
		})
	}
}

func withBackups(all ...string) fsm.GroupBackups { return fsm.GroupBackups{Catalog: catalogOf(all...)} }
