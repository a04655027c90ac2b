package pgformat

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestArchiveEnd uses a history in which timeline 3 forked from timeline 1 within segment 3.
func TestArchiveEnd(t *testing.T) {
	for _, size := range []fsm.LSN{16 << 20, 64 << 20} {
		history, err := ParseHistory(3, []byte("1\t"+(3*size+256).String()+"\treason\n"))
		require.NoError(t, err)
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

func TestHistory(t *testing.T) {
	h, err := ParseHistory(3, []byte("# comment\n"+history3))
	require.NoError(t, err)
	want := History{
		Timeline: 3,
		Entries:  []HistoryEntry{{1, 0x3000060, "no recovery target specified"}, {2, 0x5000100, "before x"}},
	}
	if diff := cmp.Diff(want, h); diff != "" {
		t.Fatal(diff)
	}
	for _, tc := range []struct {
		lsn fsm.LSN
		at  fsm.Timeline
	}{{1, 1}, {0x3000060, 1}, {0x3000061, 2}, {0x5000100, 2}, {0x5000101, 3}} {
		if got := h.TimelineAt(tc.lsn); got != tc.at {
			t.Errorf("at %s: timeline %d, want %d", tc.lsn, got, tc.at)
		}
	}
	for _, bad := range []string{
		"x\t0/1\n", "1 0/1\n", "1\t0/0\n", "0\t0/1\n", "2\t0/2\tx\n1\t0/3\n", "3\t0/1\n",
		"1\n", "1\tzz",
	} {
		h, err := ParseHistory(3, []byte(bad))
		require.Error(t, err, "%q: %+v", bad, h)
	}
}

// TestHistoryOfEarlierTarget parses history files whose LSNs decrease. PostgreSQL records the timeline that recovery
// followed, even if the recovery target lies before the start of that timeline.
func TestHistoryOfEarlierTarget(t *testing.T) {
	for file, want := range map[string][]HistoryEntry{
		"1\t0/20\n2\t0/10\n":                   {{1, 0x10, ""}},
		"1\t0/20\n2\t0/30\n3\t0/40\n4\t0/25\n": {{1, 0x20, ""}, {2, 0x25, ""}},
		"1\t0/20\n2\t0/30\n3\t0/20\n":          {{1, 0x20, ""}},
		"1\t0/20\n2\t0/20\n":                   {{1, 0x20, ""}, {2, 0x20, ""}},
		"1\t0/20\n2\t0/10\n3\t0/30\n":          {{1, 0x10, ""}, {3, 0x30, ""}},
	} {
		h, err := ParseHistory(5, []byte(file))
		diff := cmp.Diff(want, h.Entries)
		require.NoError(t, err, file)
		require.Empty(t, diff, file)
	}
}

func TestHistoryName(t *testing.T) {
	if tl, ok := ParseHistoryName(HistoryName(0x1A)); !ok || tl != 0x1A {
		t.Error(tl, ok)
	}
	for _, bad := range []string{
		"00000000.history", "0000001a.history", "1.history", "00000001",
		"00000001.history.tmp",
	} {
		if _, ok := ParseHistoryName(bad); ok {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func FuzzParseHistory(f *testing.F) {
	f.Add(uint32(3), []byte(history3))
	f.Fuzz(func(t *testing.T, tl uint32, b []byte) {
		h, err := ParseHistory(fsm.Timeline(tl), b)
		if err != nil {
			return
		}
		if got := h.TimelineAt(1 << 63); len(h.Entries) == 0 && got != h.Timeline {
			t.Fatal(got)
		}
	})
}

// TestFindInterruptedUpload searches from segment 1 in a history whose timeline 2 forked within segment 30.
func TestFindInterruptedUpload(t *testing.T) {
	const size = 64 << 20
	history := History{Timeline: 2, Entries: []HistoryEntry{{Timeline: 1, End: 30*size + 256}}}
	for name, tc := range map[string]struct {
		last    fsm.LSN
		missing []fsm.LSN
		want    fsm.LSN
	}{
		"whole archive":               {last: 50},
		"one upload unfinished":       {last: 50, missing: []fsm.LSN{49}, want: 49},
		"several unfinished":          {last: 50, missing: []fsm.LSN{46, 47, 49}, want: 46},
		"the largest batch":           {last: 50, missing: []fsm.LSN{35}, want: 35},
		"more than any batch":         {last: 50, missing: []fsm.LSN{34}},
		"an old gap and a hole":       {last: 50, missing: []fsm.LSN{3, 49}},
		"before a change of timeline": {last: 32, missing: []fsm.LSN{29}},
	} {
		var names []string
		for n := fsm.LSN(1); n <= tc.last; n++ {
			if !slices.Contains(tc.missing, n) {
				names = append(names, history.SegmentAt(n*size, size))
			}
		}
		hole, found := history.FindInterruptedUpload(names, size+100, size, fsm.MaxArchiveJobs)
		if found != (tc.want != 0) || found && hole != tc.want*size {
			t.Errorf("%s: got segment %d, %t; want %d", name, hole/size, found, tc.want)
		}
	}
}
