package fsm

import "testing"

func TestArchiveChecked(t *testing.T) {
	start, _ := play(t, NewState(), alone...)
	b := start.Groups[0].Backups.Kept[0]
	hole := ArchiveChecked{Epoch: ep(1), Holes: []Hole{{Segments: 1, End: b.Start + 1}}}
	for name, tc := range map[string]struct {
		log    []Command
		usable int
	}{
		"a hole after the backup began": {[]Command{hole}, 0},
		"a hole before":                 {[]Command{ArchiveChecked{Epoch: ep(1), Holes: []Hole{{Segments: 1, End: b.Start}}}}, 1},
		"the segment is back":           {[]Command{hole, ArchiveChecked{Epoch: ep(1)}}, 1},
		"found in another epoch":        {[]Command{ArchiveChecked{Epoch: ep(2), Holes: hole.Holes}}, 1},
		"the backup is gone":            {[]Command{ArchiveChecked{Epoch: ep(1), Gone: []string{b.Label}}}, 0},
	} {
		if s, _ := play(t, start, tc.log...); len(s.Groups[0].Usable()) != tc.usable {
			t.Errorf("%s: %v are usable, want %d", name, s.Groups[0].Usable(), tc.usable)
		}
	}
}
