package poll

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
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

func TestRandomPhaseKeepsLoopsTogether(t *testing.T) {
	defer phase.Store(0)
	synctest.Test(t, func(t *testing.T) {
		RandomizePhase()
		require.True(t, Tick(t.Context(), 2*time.Second))
		require.NotZero(t, time.Now().Nanosecond(), "the loop runs on the full second")
		require.Equal(t, time.Second, UntilMultiple(time.Second))
	})
}

func TestLeadAlignsLoopsWithTheSystemsClock(t *testing.T) {
	defer phase.Store(0)
	synctest.Test(t, func(t *testing.T) {
		RandomizePhase()
		SetLead(20 * time.Millisecond)
		require.True(t, Tick(t.Context(), 5*time.Second))
		require.EqualValues(t, 980*time.Millisecond, time.Now().Nanosecond())
	})
}
