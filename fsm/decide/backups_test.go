package decide

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view/wording"
)

func at(text string) time.Time {
	t, err := time.Parse("2 15:04", text)
	if err != nil {
		panic(err)
	}
	return t.AddDate(2026, 2, 0)
}

// copies lists backups by when they began, for instance "3 01:30 full".
func copies(all ...string) (out []fsm.Backup) {
	for _, text := range all {
		when, full := strings.CutSuffix(text, " full")
		out = append(out, fsm.Backup{Label: text, Full: full, Began: at(when)})
	}
	return out
}

// over is how the newest one went.
var interrupted = &fsm.BackupResult{
	BackupRun: fsm.BackupRun{At: at("4 01:30")}, Ended: at("4 01:40"), Ending: fsm.Ending{Outcome: fsm.Interrupted},
}

func over(began, end, failed string) *fsm.BackupResult {
	return &fsm.BackupResult{BackupRun: fsm.BackupRun{At: at(began)}, Ended: at(end), Ending: fsm.EndingOf(fsm.Quote(failed))}
}

func TestBackupsDue(t *testing.T) {
	running := &fsm.BackupRun{ID: "k", Node: "a", Epoch: ep(1)}
	for _, tc := range []struct {
		name string
		at   string // the setting
		now  string
		have fsm.GroupBackups
		edit func(*fsm.Group)
		want string // full, changes, or how the one under way ended; empty: nothing
	}{
		{name: "the first comes at once", now: "3 12:00", want: "full"},
		{name: "even without a time of day", at: fsm.Never, now: "3 12:00", want: "full"},
		{name: "and no other", at: fsm.Never, now: "9 12:00", have: fsm.GroupBackups{Catalog: copies("3 12:00 full")}},
		{name: "before the time of day", at: "01:30", now: "4 01:29", have: fsm.GroupBackups{Catalog: copies("3 01:30 full")}},
		{name: "at it", at: "01:30", now: "4 01:30", have: fsm.GroupBackups{Catalog: copies("3 01:30 full")}, want: "changes"},
		{name: "by default", now: "4 01:00", have: fsm.GroupBackups{Catalog: copies("3 01:00 full")}, want: "changes"},
		{name: "once", at: "01:30", now: "4 01:31", have: fsm.GroupBackups{Catalog: copies("3 01:30 full", "4 01:30")}},
		{name: "before midnight", at: "23:30", now: "4 23:29", have: fsm.GroupBackups{Catalog: copies("3 23:30 full")}},
		{name: "missed before midnight, made up for after it", at: "23:30", now: "5 00:10", have: fsm.GroupBackups{Catalog: copies("3 23:30 full")}, want: "changes"},
		{name: "begun before midnight, seen after it", at: "23:30", now: "5 00:10", have: fsm.GroupBackups{Catalog: copies("3 23:30 full", "4 23:30")}},
		{name: "at midnight", at: "00:00", now: "5 00:00", have: fsm.GroupBackups{Catalog: copies("4 00:00 full")}, want: "changes"},
		{name: "by hand in between", at: "01:30", now: "4 01:30", have: fsm.GroupBackups{Catalog: copies("3 01:30 full", "3 18:00")}, want: "changes"},
		{name: "a week after the last full one", at: "01:30", now: "10 01:30", have: fsm.GroupBackups{Catalog: copies("3 01:30 full", "9 01:30")}, want: "full"},
		{name: "which began some minutes later", at: "01:30", now: "10 01:30", have: fsm.GroupBackups{Catalog: copies("3 01:39 full", "9 01:30")}, want: "full"},
		{name: "not a day earlier", at: "01:30", now: "9 01:30", have: fsm.GroupBackups{Catalog: copies("3 01:30 full", "8 01:30")}, want: "changes"},
		{name: "the last one failed just now", at: "01:30", now: "4 01:50", have: fsm.GroupBackups{Catalog: copies("3 01:30 full"), Last: over("4 01:30", "4 01:40", "why")}},
		{name: "a while ago", at: "01:30", now: "4 01:55", have: fsm.GroupBackups{Catalog: copies("3 01:30 full"), Last: over("4 01:30", "4 01:40", "why")}, want: "changes"},
		{name: "interrupted just now", now: "4 01:40", have: fsm.GroupBackups{Last: interrupted}},
		{name: "interrupted a minute ago", at: fsm.Never, now: "4 01:41", have: fsm.GroupBackups{Catalog: copies("3 01:30 full"), Last: interrupted}, want: "changes"},
		{name: "the first failed", now: "4 01:55", have: fsm.GroupBackups{Last: over("4 01:30", "4 01:40", "why")}, want: "full"},
		{name: "done, but the tool does not tell what there is", at: "01:30", now: "4 02:30", have: fsm.GroupBackups{Catalog: copies("3 01:30 full"), Last: over("4 01:30", "4 01:40", "")}},
		{name: "what there is cannot be used", at: "01:30", now: "4 02:30", have: fsm.GroupBackups{Catalog: copies("3 01:30 full")}, edit: func(g *fsm.Group) { g.Archived.Gap = 1 }, want: "full"},
		{name: "no primary", now: "3 12:00", edit: free},
		{name: "planned work", now: "3 12:00", edit: func(g *fsm.Group) { g.Op = &fsm.Operation{} }},
		{name: "maintenance", now: "3 12:00", edit: func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} }},
		{name: "one is under way", now: "3 12:00", have: fsm.GroupBackups{Run: running}},
		{name: "its primary is none any more", now: "3 12:00", have: fsm.GroupBackups{Run: running}, edit: openB, want: "interrupted"},
		{name: "its primary was restarted", now: "3 12:00", have: fsm.GroupBackups{Run: &fsm.BackupRun{ID: "k", Node: "a"}}, want: "interrupted"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := world(func(g *fsm.Group) {
				g.Backups = tc.have
				if tc.edit != nil {
					tc.edit(g)
				}
			})
			set := &s.Cluster.Settings.Backups
			if set.Tool = fsm.PgBackRest; tc.at != "" {
				set.At = tc.at
			}
			got := ""
			for _, c := range BackupsDue(s, at(tc.now)) {
				switch c := c.(type) {
				case fsm.BackupBegin:
					got += map[bool]string{true: "full", false: "changes"}[c.Full]
				case fsm.BackupOver:
					got += map[bool]string{true: "interrupted", false: wording.Describe(c.Failed)}[c.Interrupted]
				}
			}
			if tc.want == "" && got != "" || !strings.HasPrefix(got, tc.want) {
				t.Errorf("%q, want %q", got, tc.want)
			}
			s.Cluster.Settings.Backups.Tool = ""
			if out := BackupsDue(s, at(tc.now)); (len(out) > 0) != (tc.have.Run != nil) {
				t.Errorf("without a tool: %+v", out)
			}
		})
	}
}

func TestRestoreTestsDue(t *testing.T) {
	const week = 7 * 24 * time.Hour
	tested := func(began, failed string) fsm.GroupBackups {
		return fsm.GroupBackups{Catalog: copies("3 01:30 full"), LastTest: &fsm.RestoreTest{At: at(began), Ended: at(began), Ending: fsm.EndingOf(fsm.Quote(failed))}}
	}
	running := fsm.GroupBackups{Catalog: copies("3 01:30 full"), RunningTest: &fsm.RestoreTest{ID: "k", Node: "b"}}
	for _, tc := range []struct {
		name   string
		every  time.Duration
		now    string
		have   fsm.GroupBackups
		silent fsm.NodeID
		edit   func(*fsm.Group)
		want   string // begin, or how the one under way ended; empty: nothing
	}{
		{name: "off", now: "9 12:00", have: fsm.GroupBackups{Catalog: copies("3 01:30 full")}},
		{name: "the first", every: week, now: "3 12:00", have: fsm.GroupBackups{Catalog: copies("3 01:30 full")}, want: "begin"},
		{name: "no backup yet", every: week, now: "3 12:00"},
		{name: "too early", every: week, now: "9 12:00", have: tested("3 12:00", "")},
		{name: "a week later", every: week, now: "10 12:00", have: tested("3 12:00", ""), want: "begin"},
		{name: "after a failure", every: week, now: "3 13:00", have: tested("3 12:00", "why")},
		{name: "a day after it", every: week, now: "4 12:00", have: tested("3 12:00", "why"), want: "begin"},
		{name: "a backup is under way", every: week, now: "3 12:00", have: fsm.GroupBackups{Catalog: copies("3 01:30 full"), Run: &fsm.BackupRun{}}},
		{name: "maintenance", every: week, now: "3 12:00", have: fsm.GroupBackups{Catalog: copies("3 01:30 full")}, edit: func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} }},
		{name: "one is under way", every: week, now: "3 12:00", have: running},
		{name: "its node is lost", now: "3 12:00", have: running, silent: "b", want: "node n-b, which was running the restore test, is not responding"},
		{name: "its node has left", now: "3 12:00", have: fsm.GroupBackups{RunningTest: &fsm.RestoreTest{ID: "k", Node: "gone"}}, want: "node gone"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := world(func(g *fsm.Group) {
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
					got += wording.Describe(c.Failed)
				}
			}
			if tc.want == "" && got != "" || !strings.HasPrefix(got, tc.want) {
				t.Errorf("%q, want %q", got, tc.want)
			}
		})
	}
}
