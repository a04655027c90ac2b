package poll

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWhileAdvancing(t *testing.T) {
	const limit, workTime = time.Minute, time.Hour
	errWork := errors.New("the work has failed")
	for name, c := range map[string]struct {
		stallsAfter, canceledAfter time.Duration
		result, want               error
	}{
		"slow work succeeds":        {stallsAfter: workTime},
		"its own error is returned": {stallsAfter: workTime, result: errWork, want: errWork},
		"work that never advances":  {want: &StalledError{limit}},
		"work that stalls later":    {stallsAfter: workTime / 2, want: &StalledError{limit}},
		"a cancellation":            {stallsAfter: workTime, canceledAfter: workTime / 2, want: context.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if c.canceledAfter > 0 {
					time.AfterFunc(c.canceledAfter, cancel)
				}
				began := time.Now()
				readProgress := func() time.Duration { return min(time.Since(began), c.stallsAfter) / (limit / 2) }
				err := WhileAdvancing(ctx, limit, readProgress, func(ctx context.Context) error {
					if !Sleep(ctx, workTime) {
						return ctx.Err()
					}
					return c.result
				})
				require.Equal(t, c.want, err)
			})
		})
	}
}

func TestRepeatWhileFaster(t *testing.T) {
	for name, durations := range map[string][]time.Duration{
		"no backlog":        {time.Millisecond},
		"shrinking backlog": {10 * time.Minute, time.Minute, 5 * time.Second, time.Millisecond},
		"constant load":     {10 * time.Minute, 3 * time.Minute, 170 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			count := 0
			took, err := RepeatWhileFaster(time.Second, func() error {
				require.Less(t, count, len(durations), name)
				time.Sleep(durations[count])
				count++
				return nil
			})
			require.NoError(t, err, name)
			require.Equal(t, len(durations), count, name)
			require.Equal(t, durations[count-1], took, name)
		})
	}
}
