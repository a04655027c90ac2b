package pgconf

import (
	"slices"
	"testing"

	"matriarch/fsm"
)

// TestArchiveEnd uses a history in which timeline 3 left timeline 1 within segment 3.
func TestArchiveEnd(t *testing.T) {
	for _, size := range []fsm.LSN{16 << 20, 64 << 20} {
		history, err := ParseHistory(3, []byte("1\t"+(3*size+256).String()+"\treason\n"))
		if err != nil {
			t.Fatal(err)
		}
		name := func(timeline fsm.Timeline, n fsm.LSN) string { return SegmentName(timeline, n*size, uint64(size)) }
		for what, tc := range map[string]struct {
			names    []string
			segments fsm.LSN
		}{
			"an empty archive":         {nil, 0},
			"a gap":                    {[]string{name(1, 1), name(3, 300)}, 301},
			"a partial segment":        {[]string{name(1, 2), name(3, 3) + ".partial"}, 3},
			"the parent from the fork": {[]string{name(1, 2), name(1, 3), name(1, 4)}, 3},
			"other timelines":          {[]string{name(3, 3), name(2, 5), name(4, 6)}, 4},
		} {
			if got := history.ArchiveEnd(slices.Values(tc.names), uint64(size)); got != tc.segments*size {
				t.Errorf("%s, segments of %d bytes: %s, want %s", what, uint64(size), got, tc.segments*size)
			}
		}
	}
}
