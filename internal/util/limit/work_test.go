package limit

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestCoalescerSharesOnlyFreshResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Coalescer[int]
		var wg sync.WaitGroup
		queries, finish := 0, make(chan struct{})
		call := func(ctx context.Context, want int) {
			got, _ := c.Do(ctx, "key", func(ctx context.Context) int {
				queries++
				<-finish
				if ctx.Err() != nil {
					t.Error("a caller has cancelled a shared query")
				}
				return queries
			})
			if got != want {
				t.Errorf("got the result of query %d, want %d", got, want)
			}
		}
		impatient, cancel := context.WithCancel(t.Context())
		wg.Go(func() { call(impatient, 1) })
		synctest.Wait()
		wg.Go(func() { call(impatient, 0) })
		for range 100 {
			wg.Go(func() { call(t.Context(), 2) })
		}
		synctest.Wait()
		cancel()
		synctest.Wait()
		if queries != 1 {
			t.Errorf("%d queries run concurrently", queries)
		}
		close(finish)
		wg.Wait()
		require.Equal(t, 2, queries)
		require.Empty(t, c.next)
		require.Empty(t, c.running.byKey)
	})
}
