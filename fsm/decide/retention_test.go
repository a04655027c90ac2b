package decide

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
)

// groupWith returns a group with the described backups in repository 1, oldest first. A label begins with F for a full
// backup or I for an incremental one. A suffix gives it a defect: ! for checksum errors, ? for damaged files, and ~ for
// an abandoned timeline. The word "gap" stands for missing WAL.
func groupWith(backups string) fsm.Group {
	g := fsm.Group{Grants: []fsm.Grant{{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 1}}}
	repo := fsm.Repository{ID: 1}
	for i, label := range strings.Fields(backups) {
		start := fsm.LSN(10 * (i + 1))
		b := fsm.Backup{Label: label, Repo: 1, Full: label[0] == 'F', Timeline: 2, Start: start, Stop: start + 1}
		switch label[len(label)-1] {
		case '!':
			b.Failed = "wrong checksums"
		case '?':
			repo.Damaged = append(repo.Damaged, label)
		case '~':
			b.Timeline = 1
		}
		if label == "gap" {
			g.Backups.Gaps = append(g.Backups.Gaps, fsm.WALGap{Repo: 1, End: start})
		} else {
			g.Backups.Catalog = append(g.Backups.Catalog, b)
		}
	}
	g.Backups.Repositories = []fsm.Repository{repo, {ID: 2}}
	return g
}

func TestPlanExpiry(t *testing.T) {
	for _, tc := range []struct {
		keep          int
		backups, want string
	}{
		{2, "F1 I1 F2", ""},
		{2, "F1 I1 F2 I2 F3", "F1"},
		{1, "F1 F2 F3", "F1 F2"},
		{1, "F1 F2!", ""},
		{2, "F1 F2! F3!", ""},
		{2, "F1 F2! F3! F4!", "F2!"},
		{2, "F1 F2! F3", "F2!"},
		{2, "F1 I1! F2", "I1!"},
		{2, "F1 F2! I2 F3", ""},
		{2, "F1! F2", ""},
		{2, "F1 F2? F3", ""},
		{2, "F1 F2~ F3~ F4", ""},
		{2, "F1 F2~ F3 F4", "F1 F2~"},
		{2, "F1 F2 gap F3", ""},
		{1, "F1 F2 gap I2", ""},
		{2, "F1 gap F2 F3", "F1"},
	} {
		g := groupWith(tc.backups)
		if got := strings.Join(PlanExpiry(g, 1, tc.keep, time.Time{}).Labels, " "); got != tc.want {
			t.Errorf("keep %d of %q: %q expire, want %q", tc.keep, tc.backups, got, tc.want)
		}
	}
}

func TestExpiryIsPerRepository(t *testing.T) {
	g := groupWith("F1 F2 F3")
	g.Backups.Catalog[0].Repo = 2
	first, second := PlanExpiry(g, 1, 1, time.Time{}), PlanExpiry(g, 2, 1, time.Time{})
	if len(first.Labels) != 1 || len(second.Labels) != 0 {
		t.Errorf("%q expire in repo1 and %q in repo2, want only F2", first.Labels, second.Labels)
	}
	g.Backups.Repositories[0].MissingHistory = 2
	if plan := PlanExpiry(g, 1, 1, time.Time{}); len(plan.Labels) > 0 {
		t.Errorf("%q expire in a repository without timeline history", plan.Labels)
	}
}

func TestFirstRestoreTestOfEachRepository(t *testing.T) {
	now := at("3 12:00")
	for name, tc := range map[string]struct {
		second fsm.Repository
		off    bool
		want   int // want is the repository under test, or 0.
	}{
		"untested":    {second: fsm.Repository{ID: 2}, want: 2},
		"turned off":  {second: fsm.Repository{ID: 2}, off: true},
		"tested":      {second: fsm.Repository{ID: 2, TestPassedAt: now}},
		"postponed":   {second: fsm.Repository{ID: 2, NextTest: at("3 12:01")}},
		"unavailable": {second: fsm.Repository{ID: 2, Unavailable: "why"}},
	} {
		s := newState(func(g *fsm.Group) {
			g.Backups.Catalog = []fsm.Backup{{Label: "a", Repo: 1}, {Label: "b", Repo: 2}}
			g.Backups.Repositories = []fsm.Repository{{ID: 1, TestPassedAt: now}, tc.second}
		})
		s.Cluster.Settings.Backups.Tool, s.Cluster.Settings.Backups.SkipFirstTest = fsm.PgBackRest, tc.off
		got := 0
		for _, c := range RestoreTestsDue(s, now, func(fsm.NodeID) bool { return false }) {
			got = c.(fsm.RestoreTestBegin).Repo
		}
		if got != tc.want {
			t.Errorf("%s: repository %d is tested, want %d", name, got, tc.want)
		}
	}
}

// TestStoredBackupIsNotRetried checks that a backup that failed but was stored is not retried. A retry every 15 minutes
// would fill the repository with damaged backups, or expire the older backups of a good repository.
func TestStoredBackupIsNotRetried(t *testing.T) {
	last := backupResult("4 01:00", "4 01:10", "wrong checksums")
	last.Stored = true
	g := fsm.Group{Backups: fsm.GroupBackups{Catalog: catalogOf("3 01:00 full"), Last: last}}
	settings := fsm.DefaultSettings().Backups
	if isBackupDue(settings, g, at("4 12:00")) || !isBackupDue(settings, g, at("5 01:00")) {
		t.Error("the next backup is not due exactly on the next day")
	}
	g.Backups.Repositories = []fsm.Repository{{}, {ID: 2, Since: at("4 01:11")}}
	if !isBackupDue(settings, g, at("4 01:12")) {
		t.Error("a new repository does not get a backup immediately")
	}
}

func TestRestoresSuspendExpiry(t *testing.T) {
	for name, change := range map[string]func(*fsm.Group){
		"a restore":      func(g *fsm.Group) { g.Restore = &fsm.Restore{} },
		"a running test": func(g *fsm.Group) { g.Backups.RunningTest = &fsm.RestoreTest{} },
		"a failed test":  func(g *fsm.Group) { g.Backups.Repositories[0].Unrestorable = true },
	} {
		g := groupWith("F1 F2 F3")
		change(&g)
		if plan := PlanExpiry(g, 1, 1, time.Time{}); len(plan.Labels) > 0 {
			t.Errorf("%q expire in spite of %s", plan.Labels, name)
		}
	}
}
