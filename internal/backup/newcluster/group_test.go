package newcluster

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/pgformat"
)

const size, page = 1 << 20, 8192

func minute(n int) time.Time { return time.Date(2026, 3, 1, 11, n, 0, 0, time.UTC) }

// repository is a fake backup repository. It has one WAL segment for each minute, and each segment has one restore
// point.
type repository struct {
	backup.Reader
	files   map[string][]byte
	backups []fsm.Backup
}

func (r *repository) List(context.Context) ([]fsm.Backup, error) { return slices.Clone(r.backups), nil }

func (r *repository) Segments(context.Context) ([]string, error) {
	isHistory := func(name string) bool { return strings.Contains(name, ".") }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.files)), isHistory), nil
}

func (r *repository) fetch(_ context.Context, name string) ([]byte, error) {
	if b, ok := r.files[name]; ok {
		return b, nil
	}
	return nil, backup.ErrMissing
}

// point adds segment n with a restore point whose record crosses a page boundary.
func (r *repository) point(tl fsm.Timeline, n int, name string) *repository {
	record, table := make([]byte, 98), crc32.MakeTable(crc32.Castagnoli)
	binary.NativeEndian.PutUint32(record, 98)
	record[16], record[24], record[25] = 0x70, 255, 72
	copy(record[34:], name)
	binary.NativeEndian.PutUint32(record[20:], crc32.Update(crc32.Checksum(record[24:], table), table, record[:20]))
	segment := make([]byte, size)
	binary.NativeEndian.PutUint64(segment[8:], uint64(n*size))
	binary.NativeEndian.PutUint32(segment[36:], page)
	copy(segment[page-8*n:], record[:8*n])
	copy(segment[page+24:], record[8*n:])
	r.files[pgformat.SegmentName(tl, fsm.LSN(n*size), size)] = segment
	return r
}

func (r *repository) minutes(tl fsm.Timeline, all ...int) *repository {
	for _, n := range all {
		r.point(tl, n, fsm.ScheduledPointName(minute(n)))
	}
	return r
}

// backup adds a backup that ends after the restore point of minute n.
func (r *repository) backup(n int) *repository {
	r.backups = append(r.backups, fsm.Backup{
		Label: fmt.Sprint("b", n), Timeline: 1, Start: fsm.LSN(n * size),
		Stop: fsm.LSN(n*size + 2*page), Ended: minute(n),
	})
	return r
}

func (r *repository) fork(tl fsm.Timeline, n int) *repository {
	r.files[pgformat.HistoryName(tl)] = fmt.Appendf(nil, "1\t%s\twhy\n", fsm.LSN(n*size+64))
	return r
}

func newRepository(minutes ...int) *repository {
	return (&repository{files: map[string][]byte{}}).backup(1).minutes(1, minutes...)
}

func TestCommonPoint(t *testing.T) {
	long := newRepository(1, 2)
	long.files[pgformat.SegmentName(1, 99*size, size)] = make([]byte, size)
	release := fsm.RestorePoint{Name: "release", From: minute(3)}.WALName()
	for name, tc := range map[string]struct {
		worker   *repository
		to       Target
		timeline fsm.Timeline
		want     string
	}{
		"a worker's archive ends earlier": {worker: newRepository(1, 2, 3, 4), want: "11:04:00Z b1"},
		"a time": {
			worker: newRepository(1, 2, 3, 4, 5).backup(2), to: Target{Time: minute(5).Add(-time.Second)},
			want: "11:04:00Z b2",
		},
		"no point after the newest backup": {worker: newRepository(1, 2, 3, 4).backup(4), want: "11:04:00Z b1"},
		"a name before the newest backup": {
			worker: newRepository(1, 2, 4, 5).point(1, 3, release).backup(4), to: Target{Name: "release"},
			want: release + " b1",
		},
		"a name that is missing in one group": {
			worker: newRepository(1, 2, 3), to: Target{Name: "release"}, want: "no restore point",
		},
		"a gap": {
			worker: newRepository(1, 2, 4, 5), want: "000000010000000000000003 of g1 is missing",
		},
		"a long gap": {worker: long, want: "000000010000000000000003 of g1 is missing"},
		"a time before the gap": {
			worker: newRepository(1, 2, 4, 5), to: Target{Time: minute(2)}, want: "11:02:00Z b1",
		},
		"a backup on an abandoned branch": {
			worker: newRepository(1, 2, 3, 4, 5, 6).backup(4).fork(4, 3).minutes(4, 3, 4, 5), timeline: 4,
			want: "11:05:00Z b1",
		},
		"an explicitly chosen timeline": {
			worker: newRepository(1, 2, 3, 4, 5, 6).backup(4).fork(4, 3).minutes(4, 3, 4, 5), timeline: 1,
			want: "11:06:00Z b4",
		},
	} {
		var groups []*groupArchive
		for i, r := range []*repository{newRepository(1, 2, 4, 5, 6).point(1, 3, release), tc.worker} {
			g := &groupArchive{Reader: r, name: fmt.Sprint("g", i), fetch: r.fetch, points: map[string]fsm.Backup{}}
			require.NoError(t, g.chooseHistory(t.Context(), []fsm.Timeline{0, tc.timeline}[i], tc.to), name)
			groups = append(groups, g)
		}
		point, err := findCommonPoint(t.Context(), groups, tc.to)
		if got := fmt.Sprintln(point, groups[1].points[point].Label, err); !strings.Contains(got, tc.want) {
			t.Errorf("%s: want %q: %s", name, tc.want, got)
		}
	}
}

func TestBranches(t *testing.T) {
	settled := newRepository(1, 2, 3, 4).fork(2, 3).minutes(2, 3, 4).backup(4)
	settled.backups[1].Timeline = 2
	restored := newRepository(1, 2, 3)
	restored.files[pgformat.HistoryName(2)] = []byte("1\t0/200040\tbefore 2026-03-01 11:02:00+00\n")
	for name, tc := range map[string]struct {
		*repository
		want string
	}{
		"one timeline":                   {newRepository(1, 2), "follows 1"},
		"a failover that skips a number": {newRepository(1, 2).fork(3, 3).minutes(3, 3), "follows 3"},
		"a failover just now":            {newRepository(1, 2).fork(2, 3), "follows 2"},
		"a backup after the branch":      {settled, "follows 2"},
		"a branch before all backups":    {newRepository(1, 2).fork(2, 0).minutes(2, 1, 2, 3), "follows 1"},
		"the parent continues": {
			newRepository(1, 2, 3).backup(3).fork(2, 3).minutes(2, 3, 4),
			"are --timeline 7=1 (last restore point 2026-03-01 11:03:00 UTC, has the newest backup, " +
				"finished at 2026-03-01 11:03:00 UTC) and --timeline 7=2 (last restore point 2026-03-01 11:04:00 UTC)",
		},
		"the parent continues after a gap": {newRepository(1, 2, 9).fork(2, 3), "are --timeline 7=1 "},
		"a restore": {
			restored, "7=2 (no WAL yet, follows a restore that stopped before 2026-03-01 11:02:00+00)",
		},
		"two children": {
			newRepository(1, 2).fork(2, 3).fork(3, 3).minutes(3, 3),
			"are --timeline 7=2 (no WAL yet) and --timeline 7=3 ",
		},
	} {
		g := &groupArchive{Reader: tc.repository, id: 7, fetch: tc.fetch}
		err := g.chooseHistory(t.Context(), 0, Target{})
		got := fmt.Sprint("follows ", g.history.Timeline)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%s: want %q: %s", name, tc.want, got)
		}
	}
}

func TestDivergingTimelinesNameTheNewest(t *testing.T) {
	r := newRepository(1, 2).fork(2, 3).fork(3, 3).minutes(3, 3)
	g := &groupArchive{Reader: r, fetch: r.fetch}
	require.ErrorContains(t, g.chooseHistory(t.Context(), 0, Target{}), "add --timeline 3 for the newest history")
}

func TestLastSegment(t *testing.T) {
	want := pgformat.SegmentName(2, 4*size, size)
	g := groupArchive{segments: map[string]bool{
		pgformat.SegmentName(1, 6*size, size): true, want: true,
		pgformat.SegmentName(3, 5*size, size): true,
	}}
	g.history.Timeline = 2
	if got := g.lastSegment(); got != want {
		t.Errorf("timeline 2 ends with %s, want %s", got, want)
	}
}

func TestChoosingOlderTimelineWarns(t *testing.T) {
	r := newRepository(1, 2).fork(3, 3).minutes(3, 3)
	for tl, warns := range map[fsm.Timeline]bool{1: true, 3: false} {
		g := &groupArchive{Reader: r, id: 7, fetch: r.fetch}
		require.NoError(t, g.chooseHistory(t.Context(), tl, Target{}))
		if got := g.warnIfSuperseded(t.Context()); strings.HasSuffix(got, "--timeline 7=3") != warns {
			t.Errorf("timeline %d: %q", tl, got)
		}
	}
}
