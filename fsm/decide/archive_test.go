package decide

import (
	"slices"
	"testing"

	"matriarch/fsm"
)

func segment(tl fsm.Timeline, start fsm.LSN) fsm.WALFile {
	return fsm.WALFile{Kind: fsm.Segment, Timeline: tl, Start: start, End: start + 20}
}

// forgets is the question of a node of world() about a file of the log, which an archive that can be compared keeps.
func forgets(self fsm.NodeID, f fsm.WALFile, edit ...func(*fsm.Group)) ArchiveView {
	return ArchiveView{State: world(edit...), Self: self, File: f, Enabled: true, CanCompare: true}
}

func archived(tl fsm.Timeline, at fsm.LSN) func(*fsm.Group) {
	return func(g *fsm.Group) { g.Archived = fsm.Archived{Timeline: tl, LSN: at} }
}

func blind(v ArchiveView) ArchiveView { v.CanCompare = false; return v }

// b is primary on timeline 3, which left 2 at 180 (openB).
var archiveExamples = []struct {
	name, rule string
	view       ArchiveView
	want       Verdict
}{
	{"no archive", "A10", ArchiveView{State: world(), Self: "b", File: segment(2, 140)}, Discard},
	{"a standby's, archived", "A20", forgets("b", segment(2, 140), archived(2, 160)), Discard},
	{"a primary's, archived before it was restarted", "A20", forgets("a", segment(2, 140), archived(2, 160)), Discard},
	{"the primary's", "A30", forgets("a", segment(2, 140), archived(2, 140)), Upload},
	{"of the timeline before, which a new primary received", "A30", forgets("b", segment(2, 140), openB, archived(2, 140)), Upload},
	{"the history of its own timeline", "A30", forgets("b", fsm.WALFile{Kind: fsm.TimelineHistory, Timeline: 3}, openB), Upload},
	{"the end of the timeline before", "A30", forgets("b", fsm.WALFile{Kind: fsm.Partial, Timeline: 2, Start: 170, End: 190}, openB), Upload},
	{"a primary's, of a branch that was left", "A40", forgets("b", segment(2, 180), openB), Discard},
	{"the segment in which it was left, which a standby took for whole", "A40", forgets("b", segment(2, 170), openB), Discard},
	{"what a former primary had alone", "A40", forgets("a", segment(2, 180), openB), Discard},
	{"the same, before the new one is open", "A60", forgets("a", segment(2, 180), promotedB), Keep},
	{"a standby's that cannot be compared", "A50", blind(forgets("b", segment(2, 140))), Discard},
	{"the primary's that cannot be compared", "A30", blind(forgets("a", segment(2, 140))), Upload},
	{"a standby's", "A60", forgets("b", segment(2, 140), archived(2, 140)), Keep},
	{"without a primary", "A60", forgets("b", segment(2, 140), free), Keep},
	{"of a promotion that the state does not know yet", "A60", forgets("b", segment(3, 180), fresh), Keep},
}

func TestArchive(t *testing.T) {
	won := map[string]bool{}
	for _, e := range archiveExamples {
		got, rule := ArchiveVerdict(e.view)
		won[rule] = true
		if got != e.want || rule != e.rule {
			t.Errorf("%s: %s by %s, want %s by %s", e.name, got, rule, e.want, e.rule)
		}
	}
	for _, r := range ArchiveRules {
		if !won[r.ID] {
			t.Errorf("no example is won by %s (%s)", r.ID, r.Name)
		}
	}
}

// TestMayFetchFromArchive: a standby gets from the archive only what the primary that it follows has, too.
func TestMayFetchFromArchive(t *testing.T) {
	for _, tc := range []struct {
		name     string
		self     fsm.NodeID
		file     fsm.WALFile
		promised uint64
		edit     func(*fsm.Group)
		want     bool
	}{
		{"a standby", "b", segment(2, 140), 1, archived(2, 160), true},
		{"after a failover", "c", segment(3, 180), 2, openB, true},
		{"the parent's log", "c", segment(2, 140), 2, openB, true},
		{"where that was left", "c", segment(2, 170), 2, openB, false},
		{"what the old primary had alone", "c", segment(2, 180), 2, openB, false},
		{"another server's", "c", segment(7, 180), 2, openB, false},
		{"a primary", "a", segment(2, 140), 1, archived(2, 160), false},
		{"without a primary", "b", segment(2, 140), 1, free, false},
		{"before the promotion", "c", segment(2, 140), 1, fresh, false},
		{"promised to a later primary", "b", segment(2, 140), 2, archived(2, 160), false},
	} {
		if got := MayFetchFromArchive(world(tc.edit), tc.self, ep(tc.promised), tc.file); got != tc.want {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}

// TestReservedTimelines: numbers of timelines that a promotion has to skip.
func TestReservedTimelines(t *testing.T) {
	branch := func(tl fsm.Timeline) func(*fsm.Group) { // a promoted once more, and nobody followed
		return func(g *fsm.Group) {
			g.Grants = append(slices.Clone(g.Grants), fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: tl, Parent: tl - 1, Fork: 150, From: ep(1)})
		}
	}
	elected := func(from uint64) func(*fsm.Group) {
		return func(g *fsm.Group) {
			g.Grants = append(slices.Clone(g.Grants), fsm.Grant{Epoch: ep(4), Holder: "b", From: ep(from)})
		}
	}
	for _, tc := range []struct {
		name string
		edit []func(*fsm.Group)
		want []fsm.Timeline
	}{
		{"at rest", nil, nil},
		{"the next number is free", []func(*fsm.Group){elected(1)}, nil},
		{"one is taken", []func(*fsm.Group){branch(3), elected(1)}, []fsm.Timeline{3}},
		{"two are, the first by a branch of no group's", []func(*fsm.Group){branch(4), elected(1)}, []fsm.Timeline{3, 4}},
		{"another server has begun two", []func(*fsm.Group){func(g *fsm.Group) { g.Backups.Foreign = []fsm.Timeline{3, 4} }, elected(1)}, []fsm.Timeline{3, 4}},
		{"it stands on that branch itself", []func(*fsm.Group){branch(3), elected(2)}, nil},
		{"nobody knows where it stands", []func(*fsm.Group){branch(3), elected(0)}, nil},
	} {
		if got := ReservedTimelines(world(tc.edit...).Groups[0]); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
	if got := ReservedTimelines(fsm.Group{}); got != nil {
		t.Errorf("no group: %v", got)
	}
}
