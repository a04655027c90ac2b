package archive

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/pgformat"
)

// TestFindGaps uses a history in which timeline 2 forked from timeline 1 in segment 3. The oldest usable backup started
// in segment 1.
func TestFindGaps(t *testing.T) {
	all := []string{name(1, 0), name(1, 1), name(1, 2), name(2, 3), name(2, 4), name(2, 5)}
	others := []string{name(1, 3), name(1, 4), name(3, 4), name(2, 4) + ".partial"} // These files fill no gap.
	gap := func(from, to int) fsm.WALGap {
		return fsm.WALGap{First: all[from], Last: all[to], Segments: to - from + 1, End: fsm.LSN((to + 1) * size)}
	}
	backups := []fsm.Backup{
		{Timeline: 3, Start: 40, Stop: 90},
		{Timeline: 1, Start: size + 40, Stop: size + 90},
		{Timeline: 2, Start: 4*size + 40, Stop: 4*size + 90},
	}
	for what, tc := range map[string]struct {
		lost []int
		edit func(*fsm.Group)
		want []fsm.WALGap
	}{
		"none":                      {},
		"before the oldest backup":  {lost: []int{0}},
		"the first and the last":    {lost: []int{1, 5}, want: []fsm.WALGap{gap(1, 1), gap(5, 5)}},
		"across the fork":           {lost: []int{2, 3, 4}, want: []fsm.WALGap{gap(2, 4)}},
		"not archived yet":          {lost: []int{5}, edit: archivedUpTo(2, 5)},
		"the old primary was ahead": {lost: []int{3, 4, 5}, edit: archivedUpTo(1, 5)},
		"while archiving was off":   {lost: []int{2}, edit: func(g *fsm.Group) { g.Archived.Gap = 4 * size }},
		"no usable backup":          {lost: []int{5}, edit: func(g *fsm.Group) { g.Archived.Gap = 5 * size }},
		"a fork between segments": {
			lost: []int{2, 3}, edit: func(g *fsm.Group) { g.Grants[1].Fork = 3 * size }, want: []fsm.WALGap{gap(2, 3)},
		},
		"damaged": {
			edit: func(g *fsm.Group) { markDamaged(g, all[4], others[0]) },
			want: []fsm.WALGap{{First: all[4], Last: all[4], Segments: 1, End: 5 * size, Damaged: true}},
		},
		"known already": {
			lost: []int{2}, edit: func(g *fsm.Group) { g.Backups.Gaps = []fsm.WALGap{gap(2, 2)} },
			want: []fsm.WALGap{gap(2, 2)},
		},
	} {
		g := newFixture(t, "a").state.Load().Groups[0]
		archivedUpTo(2, 6)(&g)
		if tc.edit != nil {
			tc.edit(&g)
		}
		isLost := func(n string) bool { return slices.Contains(tc.lost, slices.Index(all, n)) }
		have := slices.DeleteFunc(slices.Concat(all, others), isLost)
		if got := FindGaps(g, g.Backups.Repository(0), backups, have, size); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %v, want %v", what, got, tc.want)
		}
	}
}

func markDamaged(g *fsm.Group, names ...string) {
	g.Backups.Repositories = []fsm.Repository{{Damaged: names}}
}

// TestFindForeignTimelines uses a group whose own timelines are 1, 2 and 4.
func TestFindForeignTimelines(t *testing.T) {
	type timelines = []fsm.Timeline
	g := fsm.Group{Grants: []fsm.Grant{{Timeline: 1}, {Timeline: 2}, {Timeline: 4}}}
	for what, tc := range map[string]struct{ known, inArchive, want timelines }{
		"none":                   {nil, timelines{2, 4}, nil},
		"two":                    {nil, timelines{2, 4, 5, 6}, timelines{5, 6}},
		"one that was skipped":   {timelines{3}, timelines{2, 3, 4}, timelines{3}},
		"one removed, one added": {timelines{5, 6}, timelines{2, 4, 6, 7}, timelines{6, 7}},
	} {
		g.Backups.Foreign = tc.known
		got, err := FindForeignTimelines(t.Context(), g, func(_ context.Context, name string) error {
			if tl, _ := pgformat.ParseHistoryName(name); !slices.Contains(tc.inArchive, tl) {
				return backup.ErrMissing
			}
			return nil
		})
		require.NoError(t, err, what)
		require.True(t, slices.Equal(got, tc.want), "%s: %+v", what, got)
	}
	unreachable := func(context.Context, string) error { return errors.New("no route") }
	_, err := FindForeignTimelines(t.Context(), g, unreachable)
	require.Error(t, err, "an unreachable archive caused no error")
}

func TestParseDamagedNames(t *testing.T) {
	got := ParseDamagedNames([]string{
		"invalid checksum '15-1/0000000200000000/" + name(2, 4) + "-5d1c.gz'",
		name(1, 2) + " has 8 bytes instead of 16",
		"backup 1-1F_1-2I is invalid",
		"wal/" + name(1, 3) + ".partial.gz",
		"wal/" + name(1, 1) + ".00000028.backup.lz4",
		"base_" + name(1, 0) + "/part_1.tar.lz4",
	}, []fsm.Backup{{Label: "1-1F"}, {Label: "1-1F_1-2I"}})
	if want := []string{name(1, 2), name(2, 4), "1-1F_1-2I"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
