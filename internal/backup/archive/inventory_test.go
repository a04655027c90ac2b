package archive

import (
	"slices"
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// TestOmitAbandoned uses a group that was adopted on timeline 3, which had left timeline 1 in segment 2.
func TestOmitAbandoned(t *testing.T) {
	g := fsm.Group{Grants: []fsm.Grant{{Timeline: 3}}}
	in := Inspector{SegmentSize: size, History: pgformat.History{
		Timeline: 3, Entries: []pgformat.HistoryEntry{{Timeline: 1, End: 2*size + 40}},
	}}
	ancestor, current := fsm.Backup{Timeline: 1, Stop: size + 90}, fsm.Backup{Timeline: 3, Stop: 4 * size}
	backups, segments := in.omitAbandoned(g,
		[]fsm.Backup{ancestor, {Timeline: 1, Stop: 3 * size}, {Timeline: 2, Stop: 3 * size}, current},
		[]string{name(1, 1), name(1, 2), name(1, 3), name(2, 3), name(3, 2)})
	if !slices.Equal(backups, []fsm.Backup{ancestor, current}) ||
		!slices.Equal(segments, []string{name(1, 1), name(3, 2)}) {
		t.Errorf("got %+v and %v", backups, segments)
	}
}
