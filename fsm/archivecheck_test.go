package fsm

import (
	"strings"
	"testing"
)

func TestArchiveChecked(t *testing.T) {
	start, _ := play(t, NewState(), alone...)
	b := start.Groups[0].Backups.Kept[0]
	checked := func(epoch Epoch, repo Repository, holes ...Hole) ArchiveChecked {
		return ArchiveChecked{Epoch: epoch, Repositories: []Repository{repo}, Kept: []Backup{b}, Holes: holes}
	}
	intact, hole := checked(ep(1), Repository{}), checked(ep(1), Repository{}, Hole{Segments: 1, End: b.Start + 1})
	emptied := ArchiveChecked{Epoch: ep(1), Repositories: []Repository{{}}}
	unmounted := ArchiveChecked{Epoch: ep(1), Repositories: []Repository{{Unavailable: "not mounted"}}}
	for name, tc := range map[string]struct {
		log    []Command
		usable int
	}{
		"a hole after the backup began": {[]Command{hole}, 0},
		"a hole before":                 {[]Command{checked(ep(1), Repository{}, Hole{Segments: 1, End: b.Start})}, 1},
		"the segment is back":           {[]Command{hole, intact}, 1},
		"only timelines were checked":   {[]Command{hole, ArchiveChecked{Epoch: ep(1)}}, 0},
		"found in another epoch":        {[]Command{checked(ep(2), Repository{}, hole.Holes...)}, 1},
		"the backup is damaged":         {[]Command{checked(ep(1), Repository{Damaged: []string{b.Label}})}, 0},
		"the history is missing":        {[]Command{checked(ep(1), Repository{MissingHistory: 2})}, 0},
		"the backup is gone":            {[]Command{emptied}, 0},
		"the backup is found again":     {[]Command{emptied, intact}, 1},
		"the mount is missing":          {[]Command{unmounted}, 0},
		"the mount returns":             {[]Command{unmounted, intact}, 1},
	} {
		if s, _ := play(t, start, tc.log...); len(s.Groups[0].Usable()) != tc.usable {
			t.Errorf("%s: %v are usable, want %d", name, s.Groups[0].Usable(), tc.usable)
		}
	}
}

func TestDamagedBackups(t *testing.T) {
	s, _ := play(t, NewState(), alone...)
	g := s.Groups[0]
	b := g.Backups.Kept[0]
	g.Backups.Kept = nil
	for i, label := range []string{"A", "a", "B", "b"} {
		b.Label, b.Full = label, i%2 == 0
		g.Backups.Kept = append(g.Backups.Kept, b)
	}
	for damaged, want := range map[string]string{"": "AaBb from b", "A": "Bb from b", "b": "AaB from B", "B": "Aa from a", "A B": " from b"} {
		g.Backups.Repositories = []Repository{{Damaged: strings.Fields(damaged)}}
		var usable strings.Builder
		for _, u := range g.Usable() {
			usable.WriteString(u.Label)
		}
		if from, _ := g.BackupFor(g.Backups.Kept, b.Ended); usable.String()+" from "+from.Label != want {
			t.Errorf("%q damaged: %s from %s, want %s", damaged, &usable, from.Label, want)
		}
	}
}
