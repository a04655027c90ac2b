package rebuild

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestAwaitArchivedWaitsWhileArchivingAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const last = 100
		began := time.Now()
		b := CloneBackup{Spec: RestoreSpec{Timeline: 1}, StallTimeout: 10 * time.Second}
		b.Archived = func() (fsm.Archived, error) {
			return fsm.Archived{Timeline: 1, LSN: min(fsm.LSN(time.Since(began)/time.Second), last)}, nil
		}
		require.NoError(t, b.awaitArchived(t.Context(), last))
		require.ErrorContains(t, b.awaitArchived(t.Context(), last+1), "no progress")
	})
}
