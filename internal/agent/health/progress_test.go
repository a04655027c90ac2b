package health

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

type activity = fsm.ServerActivity

// delayProbes makes every probe connect at once, and then take the given time.
func (f *fixture) delayProbes(d time.Duration) {
	f.setProbe(func(ctx context.Context, onConnect func()) fsm.HealthCheck {
		onConnect()
		return fsm.HealthCheck{Connected: true, Failed: !poll.Sleep(ctx, d)}
	})
}

func (f *fixture) hangLogins() {
	f.setProbe(func(ctx context.Context, _ func()) fsm.HealthCheck {
		<-ctx.Done()
		return fsm.HealthCheck{Failed: true}
	})
}

func TestCommitsExcuseLoginOnlyIfPostmasterWorks(t *testing.T) {
	const soon = 5 * time.Second
	for name, c := range map[string]struct {
		postmaster func(ticks uint64) activity
		faultAfter time.Duration
	}{
		"it waits for a processor": {
			func(uint64) activity { return activity{IsPostmasterRunnable: true} }, maxSlowCheck,
		},
		"it waits for a disk that works": {
			func(n uint64) activity { return activity{IsPostmasterWaitingForDisk: true, CheckedDiskWrites: n} },
			maxSlowCheck,
		},
		"it waits for another disk": {
			func(n uint64) activity { return activity{IsPostmasterWaitingForDisk: true, WALDiskWrites: n} }, soon,
		},
		"it hangs": {func(n uint64) activity { return activity{IsWaitingForDisk: true, WALDiskWrites: n} }, soon},
	} {
		t.Run(name, func(t *testing.T) {
			withChecker(t, true, func(f *fixture) {
				f.activity.Store(new(func(n uint64) activity {
					a := c.postmaster(n)
					a.Flushed = fsm.LSN(n)
					return a
				}))
				f.hangLogins()
				f.expectFault(fsm.FaultSessionsHang, c.faultAfter, c.faultAfter+c.faultAfter/10+3*time.Second)
			})
		})
	}
}

func TestCommitsExcuseLoginOnlyIfNewBackendWorks(t *testing.T) {
	const soon = 5 * time.Second
	type backend = fsm.BackendActivity
	for name, c := range map[string]struct {
		backend    func(ticks uint64) backend
		faultAfter time.Duration
	}{
		"it runs or reads": {func(uint64) backend { return backend{IsBusy: true} }, maxSlowCheck},
		"it wakes up":      {func(n uint64) backend { return backend{Wakeups: n} }, maxSlowCheck},
		"it hangs":         {func(uint64) backend { return backend{Wakeups: 1} }, soon},
		"each one hangs":   {func(n uint64) backend { return backend{PID: int(n), Wakeups: n} }, soon},
		"only an older session works": {
			func(n uint64) backend { return backend{Age: time.Hour, Wakeups: n, IsBusy: true} }, soon,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withChecker(t, true, func(f *fixture) {
				f.activity.Store(new(func(n uint64) activity {
					return activity{
						Flushed: fsm.LSN(n), WALDiskWrites: n, IsWaitingForDisk: true, PostmasterWakeups: n,
						NewBackends: []backend{c.backend(n)},
					}
				}))
				f.hangLogins()
				f.expectFault(fsm.FaultSessionsHang, c.faultAfter, c.faultAfter+c.faultAfter/10+3*time.Second)
			})
		})
	}
}

func TestLoginMaySleepBehindSlowFlush(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.activity.Store(new(func(n uint64) activity {
			return activity{Flushed: 1, WALDiskWrites: n, IsWaitingForDisk: true, PostmasterWakeups: n}
		}))
		f.hangLogins()
		f.expectNoFaultFor(maxSlowCheck)
	})
}

func TestProbeHangsOnlyWithoutProgress(t *testing.T) {
	const soon = 5 * time.Second
	for name, c := range map[string]struct {
		activity   func(ticks uint64) activity
		faultAfter time.Duration
	}{
		"clients commit": {func(n uint64) activity { return activity{Flushed: fsm.LSN(n)} }, maxSlowCheck},
		"the server waits for a disk that works": {
			func(n uint64) activity { return activity{WALDiskWrites: n, IsWaitingForDisk: true} }, maxSlowCheck,
		},
		"the server waits for a hung disk": {func(uint64) activity { return activity{IsWaitingForDisk: true} }, soon},
		"only other programs write":        {func(n uint64) activity { return activity{WALDiskWrites: n} }, soon},
		"only another disk works": {
			func(n uint64) activity { return activity{CheckedDiskWrites: n, IsWaitingForDisk: true} }, soon,
		},
		"only a login waits for a lock": {func(uint64) activity { return activity{IsWaitingForLock: true} }, soon},
	} {
		t.Run(name, func(t *testing.T) {
			withChecker(t, true, func(f *fixture) {
				f.activity.Store(&c.activity)
				f.delayProbes(time.Hour)
				f.expectFault(fsm.FaultWALHangs, c.faultAfter, c.faultAfter+2*soon)
			})
		})
	}
}

func TestLoginThatWaitsForLockIsNoFault(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.activity.Store(new(func(n uint64) activity { return activity{IsWaitingForLock: true, PostmasterWakeups: n} }))
		f.hangLogins()
		f.expectNoFaultFor(10 * maxSlowCheck)
		f.activity.Store(nil)
		f.expectFault(fsm.FaultSessionsHang, 4*time.Second, 7*time.Second)
	})
}

func TestProgressDoesNotExcuseFrozenPostmaster(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.activity.Store(new(func(n uint64) activity { return activity{Flushed: fsm.LSN(n), IsWaitingForLock: true} }))
		f.isFrozen.Store(true)
		f.delayProbes(time.Hour)
		f.expectFault(fsm.FaultStopped, 5*time.Second, 9*time.Second)
	})
}

func TestDiskCheckHangsOnlyWithoutProgress(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.activity.Store(new(func(n uint64) activity { return activity{CheckedDiskWrites: n} }))
		f.checkTime.Store(int64(40 * time.Second))
		f.expectNoFaultFor(90 * time.Second)
		f.activity.Store(new(func(n uint64) activity { return activity{Flushed: fsm.LSN(n), IsCheckingWALDisk: true} }))
		f.expectNoFaultFor(90 * time.Second)
		f.activity.Store(new(func(n uint64) activity { return activity{WALDiskWrites: n, IsWaitingForDisk: true} }))
		f.expectFault(fsm.FaultDiskHangs.Code(), 4*time.Second, 9*time.Second)
	})
}

func TestSlowFlushesAreReported(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.checkTime.Store(int64(slowFlush / 2))
		f.expectNoFaultFor(time.Minute)
		require.Zero(t, f.Slowness())
		f.checkTime.Store(int64(2 * slowFlush))
		f.expectNoFaultFor(time.Minute)
		require.Equal(t, fsm.DiskSlow.With(), f.Slowness())
		f.checkTime.Store(0)
		f.expectNoFaultFor(time.Minute)
		require.Zero(t, f.Slowness())
	})
}

func TestFirstSlowCheckShowsThatDiskMayDelayCommits(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.expectNoFaultFor(time.Minute)
		require.False(t, f.MayDiskDelayCommits())
		f.activity.Store(new(func(n uint64) activity { return activity{CheckedDiskWrites: n} }))
		f.checkTime.Store(int64(8 * time.Second))
		f.expectNoFaultFor(4 * time.Second)
		require.True(t, f.MayDiskDelayCommits())
		require.Zero(t, f.Slowness())
	})
}
