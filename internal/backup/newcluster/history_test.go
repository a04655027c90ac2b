package newcluster

import (
	"context"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
)

// TestHistoriesOfTheHighestTimeline uses the largest possible timeline number, which a hostile repository could report
// for a backup. Callers rely on getting at least one history.
func TestHistoriesOfTheHighestTimeline(t *testing.T) {
	g := &groupArchive{fetch: func(context.Context, string) ([]byte, error) { return nil, backup.ErrMissing }}
	all, err := g.listHistories(t.Context(), []fsm.Backup{{Timeline: math.MaxUint32}})
	require.NoError(t, err, "histories")
	require.Len(t, all, 1, "histories")
}
