package process

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/internal/util/poll"
)

func TestLoadOrActivityEndsIdleness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var used atomic.Int64
		var isIdle, isLeader atomic.Bool
		activity := poll.NewSignal()
		cpuTime := func() time.Duration { return time.Duration(used.Load()) }
		go watchIdleness(t.Context(), activity, isLeader.Load, cpuTime, isIdle.Store)
		expect := func(after time.Duration, want bool, when string) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			if got := isIdle.Load(); got != want {
				t.Errorf("%s: idle is %v", when, got)
			}
		}
		expect(idleAfter-time.Second, false, "after the start")
		expect(time.Second, true, "without load")
		used.Add(int64(busyCPUTime))
		expect(usageInterval, true, "under light load")
		used.Add(int64(2 * busyCPUTime))
		expect(usageInterval, false, "under load")
		expect(idleAfter, true, "after the load")
		activity.Notify()
		expect(0, false, "after a signal")
		isLeader.Store(true)
		expect(2*idleAfter, false, "as the Raft leader")
		isLeader.Store(false)
		expect(idleAfter, true, "after the leadership")
	})
}
