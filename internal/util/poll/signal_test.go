package poll

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBroadcastRunsStepsAfterNotificationsAndTheirOwnWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Broadcast
		var calls atomic.Int32
		waits := []time.Duration{UntilNotified, time.Minute, time.Minute, UntilNotified, UntilNotified}
		go func() {
			_ = b.Run(t.Context(), func() time.Duration {
				call := calls.Add(1)
				if call == 4 {
					b.Notify()
				}
				return waits[call-1]
			})
		}()
		expect := func(want int32, why string) {
			synctest.Wait()
			require.Equal(t, want, calls.Load(), why)
		}
		time.Sleep(time.Hour)
		expect(1, "no step without a reason")
		b.Notify()
		expect(2, "a notification")
		b.Notify()
		expect(3, "a notification ends a wait")
		time.Sleep(time.Minute)
		expect(5, "the end of a wait, and a notification during the step")
	})
}
