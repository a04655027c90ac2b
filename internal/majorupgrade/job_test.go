package majorupgrade

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRepeatCheckpoints(t *testing.T) {
	for name, durations := range map[string][]time.Duration{
		"idle server":       {time.Millisecond},
		"shrinking backlog": {10 * time.Minute, time.Minute, 5 * time.Second, time.Millisecond},
		"constant load":     {10 * time.Minute, 9 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			count := 0
			require.NoError(t, repeatCheckpoints(t.Context(), func(context.Context) error {
				require.Less(t, count, len(durations), name)
				time.Sleep(durations[count])
				count++
				return nil
			}))
			require.Equal(t, len(durations), count, name)
		})
	}
}
