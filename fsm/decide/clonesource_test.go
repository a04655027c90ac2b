package decide

import (
	"testing"

	"matriarch/fsm"
)

// In TestChooseCloneSource, b is primary on timeline 3, which forks from timeline 2 at LSN 180. The archive ends at LSN
// 400.
func TestChooseCloneSource(t *testing.T) {
	cheap := fsm.Backup{Label: "cheap", Timeline: 2, Start: 140, Stop: 150, Size: 1000}
	costly := fsm.Backup{Label: "dear", Timeline: 2, Start: 140, Stop: 150, Size: 800}
	abandoned := fsm.Backup{Label: "left", Timeline: 2, Start: 170, Stop: 190, Size: 1000}
	won := map[string]bool{}
	for name, tc := range map[string]struct {
		catalog                             []fsm.Backup
		setting, requested, failed, problem string
		gap                                 fsm.LSN
		rule, label                         string
	}{
		"members only": {catalog: []fsm.Backup{cheap}, setting: SourceMember, rule: "B10"},
		"a named member": {
			catalog: []fsm.Backup{cheap}, setting: SourceBackup, requested: SourceMember, rule: "B10",
		},
		"no backup":                       {requested: SourceBackup, rule: "B20"},
		"backup of an abandoned timeline": {catalog: []fsm.Backup{abandoned}, rule: "B20"},
		"before a gap":                    {catalog: []fsm.Backup{cheap}, gap: 160, rule: "B20"},
		"the archive is full": {
			catalog: []fsm.Backup{cheap}, requested: SourceBackup, problem: "no space", rule: "B30",
		},
		"failed before": {
			catalog: []fsm.Backup{cheap}, setting: SourceBackup, failed: "cheap", rule: "B40",
		},
		"failed before, but requested": {
			catalog: []fsm.Backup{cheap}, setting: SourceMember, requested: SourceBackup, failed: "cheap", rule: "B50",
			label: "cheap",
		},
		"the setting requires a backup": {
			catalog: []fsm.Backup{costly}, setting: SourceBackup, rule: "B50", label: "dear",
		},
		"the newest usable backup": {
			catalog: []fsm.Backup{costly, cheap, abandoned}, failed: "dear", rule: "B60", label: "cheap",
		},
		"too much WAL": {catalog: []fsm.Backup{costly}, rule: "B70"},
	} {
		s := newState(openB, archived(3, 400),
			func(g *fsm.Group) { g.Backups.Catalog, g.Archived.Gap = tc.catalog, tc.gap })
		primary := s.Nodes["b"]
		if tc.problem != "" {
			primary.Report.Conditions.Add(fsm.ArchiveFailing.With(tc.problem))
		}
		s.Nodes["b"], s.Cluster.Settings.ReplicaSources = primary, tc.setting
		r, b := ChooseCloneSource(SourceView{
			State: s, Group: primary.Group, Requested: tc.requested,
			FailedBackup: tc.failed,
		})
		if r.Action == SourceMember {
			b.Label = ""
		}
		won[r.Rule] = true
		if r.Rule != tc.rule || b.Label != tc.label {
			t.Errorf("%s: rule %s, backup %q", name, r.Rule, b.Label)
		}
	}
	if len(won) != len(SourceRules) {
		t.Errorf("only these rules matched: %v", won)
	}
}

// TestDamagedBackupsAreNotUsed checks that neither a clone nor an incremental backup is based on a backup that is
// damaged or precedes a WAL gap.
func TestDamagedBackupsAreNotUsed(t *testing.T) {
	catalog := []fsm.Backup{{Label: "full", Full: true, Timeline: 1}, {Label: "changes", Timeline: 1}}
	for want, found := range map[string]fsm.GroupBackups{
		"changes": {},
		"full":    {Repositories: []fsm.Repository{{Damaged: []string{"changes"}}}},
		"":        {Gaps: []fsm.WALGap{{End: 8}}},
	} {
		found.Catalog = catalog
		s := fsm.NewState()
		s.Groups[0] = fsm.Group{Grants: []fsm.Grant{{Timeline: 1}}, Backups: found}
		_, b := ChooseCloneSource(SourceView{State: s})
		full := NeedsFullBackup(fsm.DefaultSettings().Backups, s.Groups[0], b.Began)
		if b.Label != want || full != (want != "changes") {
			t.Errorf("%+v: clones from %q; the next backup is full: %t", found, b.Label, full)
		}
	}
}
