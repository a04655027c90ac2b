package decide

import (
	"slices"
	"testing"

	"matriarch/fsm"
)

func segment(tl fsm.Timeline, start fsm.LSN) fsm.WALFile {
	return fsm.WALFile{Kind: fsm.Segment, Timeline: tl, Start: start, End: start + 20}
}

// archiveView returns a node's view of a WAL file, with an archive whose contents can be compared with local WAL.
func archiveView(self fsm.NodeID, f fsm.WALFile, edit ...func(*fsm.Group)) ArchiveView {
	return ArchiveView{State: newState(edit...), Self: self, File: f, Enabled: true, CanCompare: true}
}

func archived(tl fsm.Timeline, at fsm.LSN) func(*fsm.Group) {
	return func(g *fsm.Group) { g.Archived = fsm.Archived{Timeline: tl, LSN: at} }
}

func withoutComparison(v ArchiveView) ArchiveView { v.CanCompare = false; return v }

// withFullDisk gives the node a full disk, and a timeline 2 that was created in the given epoch.
func withFullDisk(v ArchiveView, creator fsm.Epoch) ArchiveView {
	n := v.State.Nodes[v.Self]
	n.Report.Conditions.Add(fsm.FaultNoSpace.With())
	v.State.Nodes[v.Self] = n
	v.Lineage = func() map[fsm.Timeline]fsm.Epoch { return map[fsm.Timeline]fsm.Epoch{2: creator} }
	return v
}

// In the examples with openB, b is primary on timeline 3, which forks from timeline 2 at LSN 180.
var archiveExamples = []struct {
	name, rule string
	view       ArchiveView
	want       Verdict
}{
	{"no archive", "A10", ArchiveView{State: newState(), Self: "b", File: segment(2, 140)}, Discard},
	{"archived segment on a standby", "A20", archiveView("b", segment(2, 140), archived(2, 160)), Discard},
	{
		"segment that the primary archived before a restart",
		"A20", archiveView("a", segment(2, 140), archived(2, 160)), Discard,
	},
	{"new segment on the primary", "A30", archiveView("a", segment(2, 140), archived(2, 140)), Upload},
	{
		"parent timeline's segment on a new primary",
		"A30", archiveView("b", segment(2, 140), openB, archived(2, 140)), Upload,
	},
	{
		"history file of the primary's timeline",
		"A30", archiveView("b", fsm.WALFile{Kind: fsm.TimelineHistory, Timeline: 3}, openB), Upload,
	},
	{
		"partial segment of the parent timeline",
		"A30", archiveView("b", fsm.WALFile{Kind: fsm.Partial, Timeline: 2, Start: 170, End: 190}, openB), Upload,
	},
	{"abandoned WAL on the primary", "A40", archiveView("b", segment(2, 180), openB), Discard},
	{"segment that contains the fork point", "A40", archiveView("b", segment(2, 170), openB), Discard},
	{"diverged WAL on a former primary", "A40", archiveView("a", segment(2, 180), openB), Discard},
	{"diverged WAL before the new primary accepts clients", "A60", archiveView("a", segment(2, 180), promotedB), Keep},
	{
		"standby that cannot compare with the archive",
		"A50", withoutComparison(archiveView("b", segment(2, 140))), Discard,
	},
	{
		"primary that cannot compare with the archive",
		"A30", withoutComparison(archiveView("a", segment(2, 140))), Upload,
	},
	{"unarchived segment on a standby", "A60", archiveView("b", segment(2, 140), archived(2, 140)), Keep},
	{"without a primary", "A60", archiveView("b", segment(2, 140), freeLease), Keep},
	{"full disk without a primary", "A35", withFullDisk(archiveView("c", segment(2, 140), freeLease), ep(1)), Upload},
	{"full disk during a promotion", "A35", withFullDisk(archiveView("c", segment(2, 140), grantedB), ep(1)), Upload},
	{"full disk beside a primary", "A60", withFullDisk(archiveView("c", segment(2, 140)), ep(1)), Keep},
	{"full disk with another history", "A60", withFullDisk(archiveView("c", segment(2, 140), freeLease), ep(9)), Keep},
	{"segment of an unrecorded promotion", "A60", archiveView("b", segment(3, 180), grantedB), Keep},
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
			t.Errorf("no example matches rule %s (%s)", r.ID, r.Name)
		}
	}
}

// TestMayFetchFromArchive checks that a standby restores only WAL that its primary also has.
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
		{"WAL of the parent timeline", "c", segment(2, 140), 2, openB, true},
		{"segment that contains the fork point", "c", segment(2, 170), 2, openB, false},
		{"diverged WAL of the former primary", "c", segment(2, 180), 2, openB, false},
		{"timeline of an unmanaged server", "c", segment(7, 180), 2, openB, false},
		{"a primary", "a", segment(2, 140), 1, archived(2, 160), false},
		{"without a primary", "b", segment(2, 140), 1, freeLease, false},
		{"before the promotion", "c", segment(2, 140), 1, grantedB, false},
		{"standby has agreed to a later epoch", "b", segment(2, 140), 2, archived(2, 160), false},
	} {
		if got := MayFetchFromArchive(newState(tc.edit), tc.self, ep(tc.promised), tc.file); got != tc.want {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}

// TestReservedTimelines checks which timeline numbers a promotion must skip.
func TestReservedTimelines(t *testing.T) {
	// branch records a promotion of node a that no standby followed.
	branch := func(tl fsm.Timeline) func(*fsm.Group) {
		return func(g *fsm.Group) {
			g.Grants = append(slices.Clone(g.Grants), fsm.Grant{
				Epoch: ep(2), Holder: "a", Timeline: tl, Parent: tl - 1, Fork: 150, From: ep(1),
			})
		}
	}
	elected := func(from uint64) func(*fsm.Group) {
		return func(g *fsm.Group) {
			g.Grants = append(slices.Clone(g.Grants), fsm.Grant{Epoch: ep(4), Holder: "b", From: ep(from)})
		}
	}
	foreign := func(g *fsm.Group) { g.Backups.Foreign = []fsm.Timeline{3, 4} }
	type edits = []func(*fsm.Group)
	for _, tc := range []struct {
		name string
		edit edits
		want []fsm.Timeline
	}{
		{"no promotion is pending", nil, nil},
		{"the next number is free", edits{elected(1)}, nil},
		{"one number is in use", edits{branch(3), elected(1)}, []fsm.Timeline{3}},
		{"an unrecorded timeline precedes the used number", edits{branch(4), elected(1)}, []fsm.Timeline{3, 4}},
		{"an unmanaged server has created two timelines", edits{foreign, elected(1)}, []fsm.Timeline{3, 4}},
		{"the winner is on the newest timeline", edits{branch(3), elected(2)}, nil},
		{"the winner's timeline is unknown", edits{branch(3), elected(0)}, nil},
	} {
		if got := ReservedTimelines(newState(tc.edit...).Groups[0]); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
	if got := ReservedTimelines(fsm.Group{}); got != nil {
		t.Errorf("no group: %v", got)
	}
}

// TestOwnWALIsKeptWithoutComparison covers an archive_command without a restore_command. Node a has written timeline 2.
func TestOwnWALIsKeptWithoutComparison(t *testing.T) {
	adopted := ArchiveView{State: fsm.NewState(), Self: "a", File: segment(1, 140), Enabled: true}
	if got, rule := ArchiveVerdict(adopted); got != Keep {
		t.Errorf("before the first timeline is recorded: got %s by rule %s", got, rule)
	}
	for _, tc := range []struct {
		self, holder fsm.NodeID
		timeline     fsm.Timeline
		want         Verdict
	}{
		{"a", "", 2, Keep},     // The last primary has restarted as a standby.
		{"a", "a", 2, Keep},    // It has been elected again.
		{"b", "b", 3, Keep},    // The new timeline is not recorded yet.
		{"b", "b", 2, Discard}, // The former primary may have archived the file.
		{"b", "b", 1, Discard},
		{"a", "b", 2, Discard},
	} {
		s := fsm.NewState()
		s.Groups[0] = fsm.Group{
			Lease:  fsm.Lease{Holder: tc.holder, Epoch: fsm.Epoch{Inc: 1, N: 1}},
			Grants: []fsm.Grant{{Holder: "a", Timeline: 2}},
		}
		v := ArchiveView{State: s, Self: tc.self, File: segment(tc.timeline, 140), Enabled: true}
		if got, rule := ArchiveVerdict(v); got != tc.want {
			t.Errorf("%+v: got %s by rule %s", tc, got, rule)
		}
	}
}
