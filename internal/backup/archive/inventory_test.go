package archive

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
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

// hangingTool has two empty repositories. The listing of the first one hangs.
type hangingTool struct {
	backup.Tool

	selected int
}

func (hangingTool) Repositories(context.Context) ([]backup.Repository, error) {
	return []backup.Repository{{ID: 1}, {ID: 2}}, nil
}

func (hangingTool) Select(repo int) backup.Tool { return hangingTool{selected: repo} }

func (hangingTool) List(ctx context.Context) ([]fsm.Backup, error) { return nil, ctx.Err() }

func (h hangingTool) Segments(ctx context.Context) ([]string, error) {
	if h.selected == 1 {
		<-ctx.Done()
	}
	return nil, ctx.Err()
}

func TestInspectLimitsEachRepository(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inv := Inspector{Tool: hangingTool{}, SegmentSize: size}.Inspect(t.Context(), fsm.Group{}, nil)
		require.NotEmpty(t, inv.Repositories[0].Unavailable)
		require.Empty(t, inv.Repositories[1].Unavailable)
	})
}
