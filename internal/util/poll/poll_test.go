package poll

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestEveryRunsAtMultiplesOfItsInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		midnight := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer cancel()
		Sleep(ctx, 300*time.Millisecond)
		var calls []int64
		err := Every(ctx, time.Second, func() {
			calls = append(calls, time.Since(midnight).Milliseconds())
			Sleep(ctx, 100*time.Millisecond)
		})
		if want := []int64{300, 1000, 2000, 3000}; err == nil || !slices.Equal(calls, want) {
			t.Errorf("calls at %v ms and error %v, want %v and the context's error", calls, err, want)
		}
	})
}
