package backupjob

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/backup"
)

func TestRestoreTestWaitsForTheNewTimeline(t *testing.T) {
	for _, tc := range []struct {
		archivedAfter time.Duration
		isPending     bool
		want          error
	}{
		{5 * time.Second, false, nil},
		{time.Hour, true, nil},
		{time.Hour, false, backup.ErrMissing},
	} {
		synctest.Test(t, func(t *testing.T) {
			archivedAt := time.Now().Add(tc.archivedAfter)
			fetch := func(_ context.Context, name string) error {
				if name != "00000003.history" || time.Now().Before(archivedAt) {
					return backup.ErrMissing
				}
				return nil
			}
			awaitHistoryFile(t.Context(), 3, func() bool { return tc.isPending }, fetch)
			require.Equal(t, tc.want, fetch(t.Context(), "00000003.history"))
		})
	}
}
