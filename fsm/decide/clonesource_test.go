package decide

import (
	"testing"

	"matriarch/fsm"
)

// b is primary on timeline 3, which left 2 at 180 (openB); the archive ends at 400.
func TestSource(t *testing.T) {
	cheap := fsm.Backup{Label: "cheap", Timeline: 2, Start: 140, Stop: 150, Size: 1000}
	dear := fsm.Backup{Label: "dear", Timeline: 2, Start: 140, Stop: 150, Size: 800}
	left := fsm.Backup{Label: "left", Timeline: 2, Start: 170, Stop: 190, Size: 1000}
	won := map[string]bool{}
	for name, tc := range map[string]struct {
		kept                            []fsm.Backup
		setting, asked, failed, problem string
		gap                             fsm.LSN
		rule, label                     string
	}{
		"members only":            {kept: []fsm.Backup{cheap}, setting: SourceMember, rule: "B10"},
		"a named member":          {kept: []fsm.Backup{cheap}, setting: SourceBackup, asked: SourceMember, rule: "B10"},
		"no backup":               {asked: SourceBackup, rule: "B20"},
		"of another history":      {kept: []fsm.Backup{left}, rule: "B20"},
		"before a gap":            {kept: []fsm.Backup{cheap}, gap: 160, rule: "B20"},
		"the archive is full":     {kept: []fsm.Backup{cheap}, asked: SourceBackup, problem: "no space", rule: "B30"},
		"failed before":           {kept: []fsm.Backup{cheap}, setting: SourceBackup, failed: "cheap", rule: "B40"},
		"failed, and asked for":   {kept: []fsm.Backup{cheap}, setting: SourceMember, asked: SourceBackup, failed: "cheap", rule: "B50", label: "cheap"},
		"backups at any price":    {kept: []fsm.Backup{dear}, setting: SourceBackup, rule: "B50", label: "dear"},
		"the newest that is ours": {kept: []fsm.Backup{dear, cheap, left}, failed: "dear", rule: "B60", label: "cheap"},
		"too much WAL":            {kept: []fsm.Backup{dear}, rule: "B70"},
	} {
		s := world(openB, archived(3, 400), func(g *fsm.Group) { g.Backups.Catalog, g.Archived.Gap = tc.kept, tc.gap })
		primary := s.Nodes["b"]
		if tc.problem != "" {
			primary.Report.Conditions.Add(fsm.ArchiveFailing.With(tc.problem))
		}
		s.Nodes["b"], s.Cluster.Settings.ReplicaSources = primary, tc.setting
		r, b := ChooseCloneSource(SourceView{State: s, Group: primary.Group, Requested: tc.asked, FailedBackup: tc.failed})
		if r.Then == SourceMember {
			b.Label = ""
		}
		if won[r.ID] = true; r.ID != tc.rule || b.Label != tc.label {
			t.Errorf("%s: rule %s, backup %q", name, r.ID, b.Label)
		}
	}
	if len(won) != len(SourceRules) {
		t.Errorf("only these rules decide: %v", won)
	}
}

// TestFindingsCount: no clone begins with a backup that cannot reach the present, and no backup builds on a damaged one.
func TestFindingsCount(t *testing.T) {
	kept := []fsm.Backup{{Label: "full", Full: true, Timeline: 1}, {Label: "changes", Timeline: 1}}
	for want, found := range map[string]fsm.GroupBackups{
		"changes": {},
		"full":    {Repositories: []fsm.Repository{{Damaged: []string{"changes"}}}},
		"":        {Gaps: []fsm.WALGap{{End: 8}}},
	} {
		found.Catalog = kept
		s := fsm.NewState()
		s.Groups[0] = fsm.Group{Grants: []fsm.Grant{{Timeline: 1}}, Backups: found}
		_, b := ChooseCloneSource(SourceView{State: s})
		if full := NeedsFullBackup(fsm.DefaultSettings().Backups, s.Groups[0], b.Began); b.Label != want || full != (want != "changes") {
			t.Errorf("%+v: clones from %q; the next backup is full: %t", found, b.Label, full)
		}
	}
}
