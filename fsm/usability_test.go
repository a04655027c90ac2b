package fsm

import "testing"

// groupWithBackups returns a group that left timeline 2 at position 100, with a backup in each of two repositories.
func groupWithBackups(t *testing.T) Group {
	t.Helper()
	s, _ := play(t, NewState(), alone...)
	g := s.Groups[0]
	g.Grants = []Grant{
		{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 5},
		{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 100, From: ep(1)},
	}
	g.Archived.Gap = 0
	g.Backups = GroupBackups{
		Repositories: []Repository{{ID: 1}, {ID: 2}},
		Kept: []Backup{
			{Label: "older", Repo: 1, Full: true, Timeline: 2, Start: 10, Stop: 20},
			{Label: "newer", Repo: 2, Full: true, Timeline: 2, Start: 30, Stop: 40},
		},
	}
	return g
}

func TestCheckBackup(t *testing.T) {
	for want, edit := range map[BackupDefect]func(*Group){
		BackupChecksumErrors: func(g *Group) { g.Backups.Kept[1].Failed = "base/5/16384" },
		BackupAbandoned:      func(g *Group) { g.Backups.Kept[1].Stop = 101 }, // by a failover, without a restore
		BackupUnreachable:    func(g *Group) { g.Backups.Repositories[1].Unavailable = "not mounted" },
		BackupHistoryMissing: func(g *Group) { g.Backups.Repositories[1].MissingHistory = 3 },
		BackupDamaged:        func(g *Group) { g.Backups.Repositories[1].Damaged = []string{"newer"} },
		BackupTestFailed:     func(g *Group) { g.Backups.Repositories[1].FailedBackups = []string{"newer"} },
		BackupWALMissing:     func(g *Group) { g.Backups.Holes = []Hole{{Repo: 2, End: 48}} },
	} {
		g := groupWithBackups(t)
		edit(&g)
		if got := g.CheckBackup(g.Backups.Kept[1]); got != want || got.Describe() == "" {
			t.Errorf("defect %q, want %q", got, want)
		}
		from, _ := g.BackupFor(g.Backups.Kept, epochZero)
		if usable := labels(g.Usable()); usable != "older" || from.Label != "older" {
			t.Errorf("%s: %q are usable and a restore starts from %q, want the other repository",
				want, usable, from.Label)
		}
	}
}

// Without a primary no check can notice that the repository is back, so a restore has to try it.
func TestRestoreFromUnavailableRepository(t *testing.T) {
	g := groupWithBackups(t)
	g.Backups.Repositories = []Repository{{ID: 1, Unavailable: "not mounted"}, {ID: 2, MissingHistory: 3}}
	if b, ok := g.BackupFor(g.Backups.Kept, epochZero); ok {
		t.Errorf("with a primary, a restore starts from %s", b.Label)
	}
	g.Lease = Lease{}
	if _, ok := g.BackupFor(g.Backups.Kept, epochZero); !ok {
		t.Error("without a primary, a restore is refused")
	}
}
