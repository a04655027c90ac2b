package poll

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNotificationDoesNotWaitForTheInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		s := NewSignal()
		go func() { _ = s.Every(t.Context(), time.Minute, func() { calls.Add(1) }) }()
		synctest.Wait()
		s.Notify()
		synctest.Wait()
		require.EqualValues(t, 2, calls.Load())
		time.Sleep(time.Minute)
		synctest.Wait()
		require.EqualValues(t, 3, calls.Load())
	})
}
