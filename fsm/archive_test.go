package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// TestArchivePositionComesFromPrimary checks that the state takes the archive position only from the primary, and
// ignores empty values.
func TestArchivePositionComesFromPrimary(t *testing.T) {
	has := func(tl Timeline, at, gap LSN) Archived { return Archived{Timeline: tl, LSN: at, Gap: gap} }
	for _, tc := range []struct {
		name             string
		node             NodeID
		stored, reported Archived
		want             Archived
	}{
		{"the first file", "a", has(0, 0, 0), has(2, 16, 0), has(2, 16, 0)},
		{"a further file", "a", has(2, 16, 0), has(2, 32, 0), has(2, 32, 0)},
		{"a file of the next timeline", "a", has(2, 16, 0), has(3, 16, 0), has(3, 16, 0)},
		{"a standby", "b", has(2, 16, 0), has(2, 32, 0), has(2, 16, 0)},
		{"an agent that was restarted", "a", has(2, 16, 0), has(0, 0, 0), has(2, 16, 0)},
		{"a restarted agent that has found a gap", "a", has(2, 16, 0), has(0, 0, 8), has(2, 16, 8)},
		{"a gap is remembered", "a", has(2, 16, 8), has(2, 32, 0), has(2, 32, 8)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tick := func(id NodeID, a Archived) Command { return Tick{map[NodeID]Report{id: {Archived: a}}} }
			s, _ := applyAll(t, NewState(), seq(opened, tick("a", tc.stored))...)
			next, _ := applyAll(t, s, tick(tc.node, tc.reported))
			if d := cmp.Diff(tc.want, next.Groups[0].Archived); d != "" {
				t.Error(d)
			}
			if s.Groups[0].Archived != tc.stored {
				t.Error("the previous state was modified")
			}
		})
	}
}

func TestFutureArchivedTimeIsIgnored(t *testing.T) {
	known := testTime.Add(-time.Minute)
	s, _ := applyAll(t, NewState(), seq(opened, reportArchived(known), reportArchived(testTime.AddDate(1, 0, 0)))...)
	if got := s.Groups[0].Archived.To; !got.Equal(known) {
		t.Errorf("the archive reaches to %s, want %s", got, known)
	}
}

func TestArchivedHas(t *testing.T) {
	a := Archived{Timeline: 3, LSN: 32}
	for _, tc := range []struct {
		tl   Timeline
		end  LSN
		want bool
	}{{2, 64, true}, {3, 32, true}, {3, 33, false}, {4, 16, false}} {
		if got := a.Has(tc.tl, tc.end); got != tc.want {
			t.Errorf("timeline %d up to %d: %v", tc.tl, tc.end, got)
		}
	}
}

// TestInHistory uses a history in which timelines 3 and 4 both fork from timeline 2. Timeline 3 was abandoned. Timeline
// 4 begins at LSN 100, and timeline 5 forks from it at LSN 200.
func TestInHistory(t *testing.T) {
	grants := []Grant{
		{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 50},
		{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 120, From: ep(1)},
		{Epoch: ep(3), Timeline: 4, Parent: 2, Fork: 100, From: ep(1)},
		{Epoch: ep(4), Timeline: 5, Parent: 4, Fork: 200, From: ep(3)},
	}
	for _, tc := range []struct {
		name        string
		grants      []Grant
		file        WALFile
		begins, all bool
	}{
		{"the newest timeline", grants, WALFile{Segment, 5, 208, 224}, true, true},
		{"its parent", grants, WALFile{Segment, 4, 176, 192}, true, true},
		{"the parent up to the fork", grants, WALFile{Segment, 4, 184, 200}, true, true},
		{"the segment that contains the fork", grants, WALFile{Segment, 4, 192, 208}, true, false},
		{"the parent after the fork", grants, WALFile{Segment, 4, 208, 224}, false, false},
		{"an abandoned timeline", grants, WALFile{Segment, 3, 112, 128}, false, false},
		{"the grandparent before the fork", grants, WALFile{Segment, 2, 64, 80}, true, true},
		{"the grandparent after the fork", grants, WALFile{Segment, 2, 112, 128}, false, false},
		{"the initial timeline", grants, WALFile{Segment, 1, 16, 32}, true, true},
		{"the initial timeline after the fork", grants, WALFile{Segment, 1, 64, 80}, false, false},
		{"older than all recorded timelines", grants[2:], WALFile{Segment, 1, 16, 32}, true, true},
		{"a parent that is no longer recorded", grants[2:], WALFile{Segment, 2, 96, 112}, true, false},
		{"a history file", grants, WALFile{Kind: TimelineHistory, Timeline: 5}, true, true},
		{
			"the history file of an abandoned timeline",
			grants,
			WALFile{Kind: TimelineHistory, Timeline: 3},
			false, false,
		},
		{"the history file of another server", grants, WALFile{Kind: TimelineHistory, Timeline: 6}, false, false},
		{"no promotion yet", append(grants[:3:3], Grant{Epoch: ep(4)}), WALFile{Segment, 4, 176, 192}, false, false},
		{"no group", nil, WALFile{Segment, 1, 16, 32}, false, false},
	} {
		if begins, all := (Group{Grants: tc.grants}).InHistory(tc.file); begins != tc.begins || all != tc.all {
			t.Errorf("%s: begins %v, all %v", tc.name, begins, all)
		}
	}
}

// TestInHistoryAfterRestore uses a history in which a restore forked timeline 3 from timeline 2 at LSN 60, and a
// promotion forked timeline 4 from timeline 3 at LSN 70.
func TestInHistoryAfterRestore(t *testing.T) {
	g := Group{
		Grants: []Grant{
			{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 50},
			{Epoch: ep(2), Timeline: 4, Parent: 3, Fork: 70},
		},
		PastRestores: []PastRestore{{Epoch: ep(1), Fork: &Fork{Timeline: 3, Parent: 2, At: 60}}},
	}
	for file, want := range map[WALFile][2]bool{
		{Segment, 4, 80, 96}: {true, true}, {Segment, 3, 48, 64}: {true, true}, {Segment, 3, 64, 80}: {true, false},
		{Segment, 2, 32, 48}: {true, true}, {Segment, 2, 48, 64}: {true, false}, {Segment, 2, 64, 80}: {false, false},
		{Segment, 1, 32, 48}: {true, true}, {Segment, 1, 64, 80}: {false, false},
	} {
		if begins, all := g.InHistory(file); begins != want[0] || all != want[1] {
			t.Errorf("%+v: begins %v, all %v", file, begins, all)
		}
	}
	backups := []Backup{
		{Label: "good", Timeline: 2, Start: 51, Stop: 55},
		{Label: "discarded by the restore", Timeline: 2, Start: 56, Stop: 65},
	}
	if b, ok := g.BackupFor(backups, testTime); !ok || b.Label != "good" {
		t.Errorf("restored from %+v", b)
	}
}

func TestArchiveChecked(t *testing.T) {
	start, _ := applyAll(t, NewState(), backedUp...)
	b := start.Groups[0].Backups.Catalog[0]
	checked := func(epoch Epoch, repo Repository, gaps ...WALGap) ArchiveChecked {
		return ArchiveChecked{Epoch: epoch, Repositories: []Repository{repo}, Catalog: []Backup{b}, Gaps: gaps}
	}
	intact, withGap := checked(ep(1), Repository{}), checked(ep(1), Repository{}, WALGap{Segments: 1, End: b.Start + 1})
	emptied := ArchiveChecked{Epoch: ep(1), Repositories: []Repository{{}}}
	unmounted := ArchiveChecked{Epoch: ep(1), Repositories: []Repository{{Unavailable: "not mounted"}}}
	for name, tc := range map[string]struct {
		log    []Command
		usable int
	}{
		"a gap after the backup began": {[]Command{withGap}, 0},
		"a gap before the backup":      {[]Command{checked(ep(1), Repository{}, WALGap{Segments: 1, End: b.Start})}, 1},
		"the segment is back":          {[]Command{withGap, intact}, 1},
		"only timelines were checked":  {[]Command{withGap, ArchiveChecked{Epoch: ep(1)}}, 0},
		"found in another epoch":       {[]Command{checked(ep(2), Repository{}, withGap.Gaps...)}, 1},
		"the backup is damaged":        {[]Command{checked(ep(1), Repository{Damaged: []string{b.Label}})}, 0},
		"the history is missing":       {[]Command{checked(ep(1), Repository{MissingHistory: 2})}, 0},
		"the backup is gone":           {[]Command{emptied}, 0},
		"the backup is found again":    {[]Command{emptied, intact}, 1},
		"the mount is missing":         {[]Command{unmounted}, 0},
		"the mount returns":            {[]Command{unmounted, intact}, 1},
	} {
		if s, _ := applyAll(t, start, tc.log...); len(s.Groups[0].UsableBackups()) != tc.usable {
			t.Errorf("%s: %v are usable, want %d", name, s.Groups[0].UsableBackups(), tc.usable)
		}
	}
}

func TestDamagedBackups(t *testing.T) {
	s, _ := applyAll(t, NewState(), backedUp...)
	g := s.Groups[0]
	b := g.Backups.Catalog[0]
	g.Backups.Catalog = nil
	for i, label := range []string{"A", "a", "B", "b"} {
		b.Label, b.Full = label, i%2 == 0
		g.Backups.Catalog = append(g.Backups.Catalog, b)
	}
	for damaged, want := range map[string]string{
		"": "AaBb from b", "A": "Bb from b", "b": "AaB from B",
		"B": "Aa from a", "A B": " from b",
	} {
		g.Backups.Repositories = []Repository{{Damaged: strings.Fields(damaged)}}
		var usable strings.Builder
		for _, u := range g.UsableBackups() {
			usable.WriteString(u.Label)
		}
		if from, _ := g.BackupFor(g.Backups.Catalog, b.Ended); usable.String()+" from "+from.Label != want {
			t.Errorf("%q damaged: %s from %s, want %s", damaged, &usable, from.Label, want)
		}
	}
}
