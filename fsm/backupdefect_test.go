package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// groupWithBackups returns a group that left timeline 2 at position 100, with a backup in each of two repositories.
func groupWithBackups(t *testing.T) Group {
	t.Helper()
	s, _ := applyAll(t, NewState(), backedUp...)
	g := s.Groups[0]
	g.Grants = []Grant{
		{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 5},
		{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 100, From: ep(1)},
	}
	g.Archived.Gap = 0
	g.Backups = GroupBackups{
		Repositories: []Repository{{ID: 1}, {ID: 2}},
		Catalog: []Backup{
			{Label: "older", Repo: 1, Full: true, Timeline: 2, Start: 10, Stop: 20},
			{Label: "newer", Repo: 2, Full: true, Timeline: 2, Start: 30, Stop: 40},
		},
	}
	return g
}

func TestCheckBackup(t *testing.T) {
	for want, edit := range map[BackupDefect]func(*Group){
		BackupChecksumErrors: func(g *Group) { g.Backups.Catalog[1].Failed = "base/5/16384" },
		BackupAbandoned:      func(g *Group) { g.Backups.Catalog[1].Stop = 101 }, // by a failover, without a restore
		BackupUnreachable:    func(g *Group) { g.Backups.Repositories[1].Unavailable = "not mounted" },
		BackupHistoryMissing: func(g *Group) { g.Backups.Repositories[1].MissingHistory = 3 },
		BackupDamaged:        func(g *Group) { g.Backups.Repositories[1].Damaged = []string{"newer"} },
		BackupTestFailed:     func(g *Group) { g.Backups.Repositories[1].FailedBackups = []string{"newer"} },
		BackupWALMissing:     func(g *Group) { g.Backups.Gaps = []WALGap{{Repo: 2, End: 48}} },
	} {
		g := groupWithBackups(t)
		edit(&g)
		if got := g.CheckBackup(g.Backups.Catalog[1]); got != want {
			t.Errorf("defect %q, want %q", got, want)
		}
		from, _ := g.BackupFor(g.Backups.Catalog, testTime)
		if usable := joinLabels(g.UsableBackups()); usable != "older" || from.Label != "older" {
			t.Errorf("%s: %q are usable and a restore starts from %q, want the other repository",
				want, usable, from.Label)
		}
	}
}

// Without a primary no check can notice that the repository is back, so a restore has to try it.
func TestRestoreFromUnavailableRepository(t *testing.T) {
	g := groupWithBackups(t)
	g.Backups.Repositories = []Repository{{ID: 1, Unavailable: "not mounted"}, {ID: 2, MissingHistory: 3}}
	if b, ok := g.BackupFor(g.Backups.Catalog, testTime); ok {
		t.Errorf("with a primary, a restore starts from %s", b.Label)
	}
	g.Lease = Lease{}
	if _, ok := g.BackupFor(g.Backups.Catalog, testTime); !ok {
		t.Error("without a primary, a restore is refused")
	}
}

// TestUsableBackups checks that a backup is not usable if WAL archiving was interrupted after it.
func TestUsableBackups(t *testing.T) {
	run := func(failed string, catalog ...Backup) []Command {
		over := BackupOver{Group: 0, ID: "k", Failed: Quote(failed), Catalog: catalog}
		if failed == "" && len(catalog) > 0 {
			over.Made = []string{catalog[len(catalog)-1].Label}
		}
		return []Command{BackupBegin{Group: 0, ID: "k"}, over}
	}
	runWithGap := func(end LSN, catalog ...Backup) []Command {
		return []Command{BackupBegin{Group: 0, ID: "k"}, BackupOver{
			Group: 0, ID: "k", Catalog: catalog, Made: []string{catalog[len(catalog)-1].Label},
			Gaps: []WALGap{{End: end}},
		}}
	}
	tool := func(name string) Command {
		return SettingsPut{Settings: with(goldenSettings(), func(s *Settings) { s.Backups.Tool = name })}
	}
	a, b, c := backupAt("a", 10), backupAt("b", 20), backupAt("c", 30)
	torn := with(b, func(b *Backup) { b.Failed = "torn" })
	for _, tc := range []struct {
		name            string
		cmds            []Command
		catalog, usable string
	}{
		{"the first backup", run("", a), "a", "a"},
		{"two backups", seq(run("", a), run("", a, b)...), "a b", "a b"},
		{"one is damaged", seq(run("", a), run("", a, torn, c)...), "a b c", "a c"},
		{"one failed", seq(run("", a), run("why", a)...), "a", "a"},
		{"the tool returned no catalog", seq(run("", a), run("")...), "a", "a"},
		{
			"the repository was emptied",
			seq(run("", a), BackupBegin{Group: 0, ID: "k"},
				BackupOver{Group: 0, ID: "k", Failed: Quote("why"), Catalog: []Backup{}}),
			"", "",
		},
		{"a backup that predates the choice of the tool", run("", a, b), "a b", "a b"},
		{"older backups on both sides of a gap", runWithGap(15, a, b, c), "a b c", "b c"},
		{"a gap after the first backup", runWithGap(25, a, b), "a b", ""},
		{
			"archiving was off for a while",
			seq(run("", a), seq([]Command{tool(""), tool(PgBackRest)}, runWithGap(15, a, b)...)...), "a b", "b",
		},
		{
			"no backup since archiving was off",
			seq(run("", a), seq([]Command{tool(""), tool(PgBackRest)}, run("why", a)...)...), "", "",
		},
		{
			"the primary found a gap",
			seq(run("", a), seq(run("", a, b), Tick{map[NodeID]Report{"a": {Archived: Archived{Gap: 15}}}})...), "a b",
			"b",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, res := applyAll(t, NewState(), seq(backupsEnabled, tc.cmds...)...)
			g := s.Groups[0]
			require.True(t, res.OK, res)
			require.Equal(t, tc.catalog, joinLabels(g.Backups.Catalog))
			require.Equal(t, tc.usable, joinLabels(g.UsableBackups()))
			from, _ := g.RecoverableRange()
			if tc.usable == "" != from.IsZero() || tc.usable != "" && !from.Equal(g.UsableBackups()[0].Ended) {
				t.Errorf("recoverable from %s", from)
			}
		})
	}
}
