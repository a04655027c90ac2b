package health

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

type probeFunc = func(ctx context.Context, onConnect func()) fsm.HealthCheck

// fixture is a running Checker with a fake server.
type fixture struct {
	*Checker
	t      *testing.T
	probe  atomic.Pointer[probeFunc] // If it is nil, probes succeed.
	probes atomic.Int32
	used   atomic.Int64 // the used bytes of a disk of 1 GB

	mayHang    atomic.Bool
	seemsReady atomic.Bool
	flushes    atomic.Int32                                          // the probes that have written WAL
	activity   atomic.Pointer[func(ticks uint64) fsm.ServerActivity] // The argument ticks grows with the time.
	isFrozen   atomic.Bool
	checkTime  atomic.Int64 // how long the check of the disks takes, in nanoseconds
}

func withChecker(t *testing.T, isPrimary bool, body func(*fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f, state := &fixture{t: t}, fsm.NewState()
		f.Checker = &Checker{
			Probe: func(ctx context.Context, flushesWAL bool, onConnect func()) fsm.HealthCheck {
				f.probes.Add(1)
				if flushesWAL {
					f.flushes.Add(1)
				}
				if probe := f.probe.Load(); probe != nil {
					return (*probe)(ctx, onConnect)
				}
				return fsm.HealthCheck{Connected: true}
			},
			CommitsMayHang: f.mayHang.Load,
			SeemsReady:     func(int) bool { return f.seemsReady.Load() },
			CheckDisks: func(bool) []fsm.Disk {
				poll.Sleep(t.Context(), time.Duration(f.checkTime.Load()))
				return []fsm.Disk{{Path: "/", Free: 1<<30 - f.used.Load(), Inodes: 1}}
			},
			ReadActivity: func() fsm.ServerActivity {
				if activity := f.activity.Load(); activity != nil {
					return (*activity)(uint64(time.Now().Unix()))
				}
				return fsm.ServerActivity{}
			},
			ServerStatus: func() decide.Sentinel { return decide.Sentinel{Postmaster: 1, Primary: isPrimary} },
			IsFrozen:     f.isFrozen.Load,
			State:        func() *fsm.State { return state },
			OnChange:     func() {},
			Log:          slog.New(slog.DiscardHandler),
		}
		go f.Run(t.Context())
		body(f)
	})
}

func (f *fixture) setProbe(probe probeFunc) { f.probe.Store(&probe) }

func (f *fixture) failProbes(sqlState string) {
	f.setProbe(func(context.Context, func()) fsm.HealthCheck { return fsm.HealthCheck{Failed: true, Code: sqlState} })
}

// expectFault checks that the fault becomes want after at least the first duration, and at most the second.
func (f *fixture) expectFault(want fsm.ConditionCode, least, most time.Duration) {
	f.t.Helper()
	began := time.Now()
	for f.Fault().Code != want && time.Since(began) <= most {
		time.Sleep(50 * time.Millisecond)
	}
	if took := time.Since(began); took < least || took > most {
		f.t.Fatalf("the fault is %q after %s, want %q after %s to %s", f.Fault().Code, took, want, least, most)
	}
}

func (f *fixture) expectNoFaultFor(d time.Duration) {
	f.t.Helper()
	for range d / (100 * time.Millisecond) {
		time.Sleep(100 * time.Millisecond)
		if fault := f.Fault(); fault.Code != "" {
			f.t.Fatalf("the fault is %s", fault)
		}
	}
}

// TestHangingProbesAreAFault checks that a fault is reported only after unhealthy_after, and its end at once,
// and that at most two probes hang.
func TestHangingProbesAreAFault(t *testing.T) {
	for name, tc := range map[string]struct {
		isPrimary, connects bool
		fault               fsm.ConditionCode
		interval            time.Duration
	}{
		"no session":              {true, false, fsm.FaultSessionsHang, 2 * time.Second},
		"no write":                {true, true, fsm.FaultWALHangs, 2 * time.Second},
		"no session on a standby": {false, false, fsm.FaultSessionsHang, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withChecker(t, tc.isPrimary, func(f *fixture) {
				time.Sleep(3 * time.Second)
				release, before := make(chan struct{}), f.probes.Load()
				f.setProbe(func(ctx context.Context, onConnect func()) fsm.HealthCheck {
					if tc.connects {
						onConnect()
					}
					select {
					case <-release:
						return fsm.HealthCheck{Connected: true}
					case <-ctx.Done():
						return fsm.HealthCheck{Failed: true}
					}
				})
				f.expectFault(tc.fault, 5*time.Second, 7*time.Second+tc.interval)
				time.Sleep(time.Minute)
				if n := f.probes.Load() - before; f.Fault().Code != tc.fault || n != 2 {
					f.t.Errorf("after a minute the fault is %q, with %d probes", f.Fault().Code, n)
				}
				close(release)
				f.expectFault("", 0, time.Second)
			})
		})
	}
}

func TestBriefFailuresAreNoFault(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		for range 10 {
			f.failProbes("53200")
			f.expectNoFaultFor(4 * time.Second)
			f.probe.Store(nil)
			f.expectNoFaultFor(3 * time.Second)
		}
	})
}

// TestStandbyReportsFullDiskBeforePrimary fills the disk just after a check, which is the worst moment for a standby.
func TestStandbyReportsFullDiskBeforePrimary(t *testing.T) {
	for isPrimary, least := range map[bool]time.Duration{false: 0, true: 6 * time.Second} {
		withChecker(t, isPrimary, func(f *fixture) {
			synctest.Wait()
			f.used.Store(1 << 30)
			f.expectFault(fsm.FaultDiskFull.Code(), least, least+6*time.Second)
		})
	}
}

func TestTooManyClientsAreNoFault(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.failProbes("53300")
		f.expectNoFaultFor(30 * time.Second)
	})
}

func TestHealthyPrimaryIsProbedEveryTwoSeconds(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.expectNoFaultFor(time.Minute)
		if n := f.probes.Load(); n < 25 || n > 35 {
			f.t.Errorf("%d probes in a minute", n)
		}
	})
}

func TestLogDescribesTheFault(t *testing.T) {
	var log strings.Builder
	c := &Checker{
		OnChange: func() {}, Log: slog.New(slog.NewTextHandler(&log, nil)),
	}
	c.publish(fsm.Condition{}, fsm.FaultWALHangs.With())
	c.publish(fsm.FaultWALHangs.With(), fsm.Condition{})
	if strings.Count(log.String(), "a WAL write is not completing") != 2 {
		t.Error(log.String())
	}
}

func TestWALIsWrittenOnlyIfCommitsMayHang(t *testing.T) {
	for _, isPrimary := range []bool{true, false} {
		withChecker(t, isPrimary, func(f *fixture) {
			time.Sleep(time.Minute)
			require.Zero(t, f.flushes.Load())
			f.mayHang.Store(true)
			time.Sleep(time.Minute)
			require.Equal(t, isPrimary, f.flushes.Load() > 0)
		})
	}
}

func TestCalmServerGetsFewSessionsButIsWatchedAsClosely(t *testing.T) {
	withChecker(t, true, func(f *fixture) {
		f.seemsReady.Store(true)
		time.Sleep(10*idleProbeInterval + time.Millisecond)
		require.EqualValues(t, 11, f.probes.Load())
		for range 10 * calmProbeInterval / time.Second {
			f.RequestProbe()
			time.Sleep(time.Second)
		}
		require.EqualValues(t, 21, f.probes.Load())
		f.seemsReady.Store(false)
		f.delayProbes(time.Hour)
		f.expectFault(fsm.FaultWALHangs, 5*time.Second, 5*time.Second+primaryProbeInterval+recheckInterval)
	})
}
