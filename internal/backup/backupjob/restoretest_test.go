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
	for archivedAfter, want := range map[time.Duration]error{5 * time.Second: nil, time.Hour: backup.ErrMissing} {
		synctest.Test(t, func(t *testing.T) {
			archivedAt := time.Now().Add(archivedAfter)
			fetch := func(_ context.Context, name string) error {
				if name != "00000003.history" || time.Now().Before(archivedAt) {
					return backup.ErrMissing
				}
				return nil
			}
			awaitHistoryFile(t.Context(), 3, fetch)
			require.Equal(t, want, fetch(t.Context(), "00000003.history"))
		})
	}
}
