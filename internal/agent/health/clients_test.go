package health

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

var (
	firstEpoch   = fsm.Epoch{Inc: 1, N: 1}
	firstTarget  = ClientTarget{Epoch: firstEpoch, Postmaster: 1, Databases: []string{"app", "web"}}
	probeSuccess = fsm.ClientProbe{Epoch: firstEpoch}
)

type fakeProbe = func(ctx context.Context, database string, onStep func(fsm.ProbeStep)) fsm.ProbeFailure

// clientFixture is a running ClientProber whose probes are fake.
type clientFixture struct {
	*ClientProber
	t      *testing.T
	probe  atomic.Pointer[fakeProbe] // If it is nil, probes succeed.
	probes atomic.Int32
	signs  atomic.Value // the string that ReadFaultSigns returns; at first empty

	mustCommit atomic.Bool
}

func withClientProber(t *testing.T, body func(*clientFixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &clientFixture{t: t}
		f.ClientProber = NewClientProber(
			func(ctx context.Context, database string, _ bool, onStep func(fsm.ProbeStep)) fsm.ProbeFailure {
				f.probes.Add(1)
				if probe := f.probe.Load(); probe != nil {
					return (*probe)(ctx, database, onStep)
				}
				return fsm.ProbeFailure{}
			}, f.mustCommit.Load, func() {}, slog.New(slog.DiscardHandler))
		f.signs.Store("")
		f.ReadFaultSigns = func(context.Context) string { return f.signs.Load().(string) }
		f.OnFaultSign = func() {}
		go f.Run(t.Context())
		f.expectAfter(time.Minute, fsm.ClientProbe{})
		f.SetTarget(firstTarget)
		f.expectAfter(0, probeSuccess)
		body(f)
	})
}

func (f *clientFixture) setProbe(probe fakeProbe) { f.probe.Store(&probe) }

// failWith makes the probes of the failures' databases fail.
func (f *clientFixture) failWith(failures ...fsm.ProbeFailure) {
	f.setProbe(func(_ context.Context, database string, _ func(fsm.ProbeStep)) fsm.ProbeFailure {
		for _, failure := range failures {
			if failure.Database == database {
				return failure
			}
		}
		return fsm.ProbeFailure{}
	})
}

func (f *clientFixture) expectAfter(d time.Duration, want fsm.ClientProbe) {
	f.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	if got := f.Result(); got != want {
		f.t.Fatalf("after %s the result is %+v, want %+v", d, got, want)
	}
}

// setDatabases gives the prober a target with the databases db0, db1 and so on.
func (f *clientFixture) setDatabases(count int) {
	target := ClientTarget{Epoch: firstEpoch, Postmaster: 1}
	for i := range count {
		target.Databases = append(target.Databases, fmt.Sprint("db", i))
	}
	f.SetTarget(target)
}

// failUnless makes the probes of all databases but the working ones fail at a step.
func (f *clientFixture) failUnless(step fsm.ProbeStep, working ...string) {
	f.setProbe(func(_ context.Context, database string, _ func(fsm.ProbeStep)) fsm.ProbeFailure {
		if slices.Contains(working, database) {
			return fsm.ProbeFailure{}
		}
		return fsm.ProbeFailure{Database: database, Step: step, Error: "refused"}
	})
}

// hangIn makes the probes of some databases hang until release is called.
func (f *clientFixture) hangIn(hangs func(database string) bool) (hanging *atomic.Int32, release func()) {
	ctx, release := context.WithCancel(f.t.Context())
	hanging = new(atomic.Int32)
	f.setProbe(func(_ context.Context, database string, onStep func(fsm.ProbeStep)) fsm.ProbeFailure {
		if hangs(database) && ctx.Err() == nil {
			onStep(fsm.ProbeWrite)
			hanging.Add(1)
			<-ctx.Done()
		}
		return fsm.ProbeFailure{}
	})
	return hanging, release
}

func (f *clientFixture) expectSuccessFor(d time.Duration) {
	f.t.Helper()
	for range d / (250 * time.Millisecond) {
		f.expectAfter(250*time.Millisecond, probeSuccess)
	}
}

func (f *clientFixture) listFailing() (databases []string) {
	for _, c := range f.ListFailingDatabases() {
		databases = append(databases, c.Database())
	}
	return databases
}

func TestProbesDoNotGrowWithDatabases(t *testing.T) {
	for _, count := range []int{1, 300} {
		withClientProber(t, func(f *clientFixture) {
			f.setDatabases(count)
			f.expectAfter(0, probeSuccess)
			before := f.probes.Load()
			f.expectSuccessFor(10 * clientProbeInterval)
			require.EqualValues(t, 10, f.probes.Load()-before, "%d databases", count)
		})
	}
}

func TestLoginsFollowSignsOfAFault(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		countLogins := func(d time.Duration) int {
			before := f.probes.Load()
			f.expectSuccessFor(d)
			return int(f.probes.Load() - before)
		}
		f.signs.Store("calm")
		f.setDatabases(5)
		f.expectAfter(time.Minute, probeSuccess)
		require.Equal(t, 10, countLogins(10*idleLoginInterval))
		f.signs.Store("reloaded")
		require.Equal(t, 5, countLogins(idleLoginInterval), "each database has one turn")
	})
}

func TestFaultThatAClientHasMetShowsInTime(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		f.signs.Store("calm")
		f.setDatabases(300)
		f.expectSuccessFor(time.Hour)
		f.failWith(fsm.ProbeFailure{Database: "db200", Step: fsm.ProbeLogin, Error: "closed"})
		f.RequestProbes("db200")
		f.RequestProbes("unmanaged")
		f.expectSuccessFor(clientProbeInterval)
		require.Equal(t, []string{"db200"}, f.listFailing())
	})
}

// TestHangWithoutASignShowsWithinAMinute begins each fault just after a login, which is the worst moment.
func TestHangWithoutASignShowsWithinAMinute(t *testing.T) {
	for _, count := range []int{1, 300} {
		withClientProber(t, func(f *clientFixture) {
			f.signs.Store("calm")
			f.setDatabases(count)
			f.expectAfter(time.Hour, probeSuccess)
			for before := f.probes.Load(); f.probes.Load() == before; {
				f.expectAfter(time.Second, probeSuccess)
			}
			f.hangIn(func(string) bool { return true })
			time.Sleep(time.Minute - 2*time.Second) // The report needs the rest.
			require.NotZero(t, f.Result().Failure, "%d databases", count)
		})
	}
}

// TestFaultOfAllDatabasesShowsInTime begins each fault just after a success, which is the worst moment.
func TestFaultOfAllDatabasesShowsInTime(t *testing.T) {
	for _, count := range []int{1, 2, 300} {
		for _, step := range []fsm.ProbeStep{fsm.ProbeLogin, fsm.ProbeWorkers, fsm.ProbeWrite} {
			withClientProber(t, func(f *clientFixture) {
				f.setDatabases(count)
				f.expectAfter(0, probeSuccess)
				f.failUnless(step)
				hanging, repair := new(atomic.Int32), func() { f.failWith() }
				if step == fsm.ProbeWrite {
					hanging, repair = f.hangIn(func(string) bool { return true })
				}
				f.expectSuccessFor(clientProbeInterval + failureDelay/2)
				time.Sleep(15*time.Second - clientProbeInterval - failureDelay/2)
				failed := f.Result()
				require.Equal(t, step, failed.Failure.Step, "%d databases", count)
				f.expectAfter(time.Hour, failed)
				require.LessOrEqual(t, int(hanging.Load()), maxHangingProbes+1)
				repair()
				f.expectAfter(maxRetryDelay, probeSuccess)
				require.Empty(t, f.listFailing())
			})
		}
	}
}

func TestFaultOfOneDatabaseIsItsOwn(t *testing.T) {
	for _, faulty := range []string{"db0", "db1", "db29"} {
		for _, hangs := range []bool{false, true} {
			withClientProber(t, func(f *clientFixture) {
				f.setDatabases(30)
				f.expectAfter(0, probeSuccess)
				f.failWith(fsm.ProbeFailure{Database: faulty, Step: fsm.ProbeLogin, Error: "closed"})
				hanging, repair := new(atomic.Int32), func() { f.failWith() }
				if hangs {
					hanging, repair = f.hangIn(func(database string) bool { return database == faulty })
				}
				f.expectSuccessFor(70 * clientProbeInterval)
				require.Equal(t, []string{faulty}, f.listFailing())
				require.LessOrEqual(t, int(hanging.Load()), 1)
				repair()
				f.expectSuccessFor(clientProbeInterval)
				require.Empty(t, f.listFailing())
			})
		}
	}
}

func TestFaultOfOneDatabaseOutlastsAnOutage(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		f.setDatabases(300)
		closed := fsm.ProbeFailure{Database: "db1", Step: fsm.ProbeLogin, Error: "closed"}
		f.failWith(closed)
		f.expectSuccessFor(time.Minute)
		f.failUnless(fsm.ProbeLogin)
		time.Sleep(time.Minute)
		require.Empty(t, f.listFailing())
		f.failWith(closed)
		f.expectAfter(maxRetryDelay, probeSuccess)
		require.Equal(t, []string{"db1"}, f.listFailing())
	})
}

func TestOneWorkingDatabaseProvesTheServer(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		f.failUnless(fsm.ProbeWrite, "db250")
		f.setDatabases(300)
		f.expectSuccessFor(time.Hour)
		conditions := f.ListFailingDatabases()
		require.Len(t, conditions, maxReportedDatabases+1)
		require.Equal(t, fsm.MoreDatabasesFail.With(299-maxReportedDatabases), conditions[maxReportedDatabases])
		f.failWith()
		f.expectSuccessFor(clientProbeInterval)
		require.Empty(t, f.listFailing())
	})
}

func TestDatabasesThatHangDoNotStopTheProof(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		f.setDatabases(30)
		f.expectAfter(0, probeSuccess)
		hanging, _ := f.hangIn(func(database string) bool { return database != "db0" })
		f.expectSuccessFor(time.Hour)
		require.EqualValues(t, maxHangingProbes, hanging.Load())
	})
}

func TestNewTargetNeedsNewProof(t *testing.T) {
	for name, target := range map[string]ClientTarget{
		"no primary":         {},
		"another epoch":      {Epoch: fsm.Epoch{Inc: 1, N: 2}, Postmaster: 1, Databases: firstTarget.Databases},
		"another postmaster": {Epoch: firstEpoch, Postmaster: 2, Databases: firstTarget.Databases},
		"another database":   {Epoch: firstEpoch, Postmaster: 1, Databases: []string{"app"}},
	} {
		t.Run(name, func(t *testing.T) {
			withClientProber(t, func(f *clientFixture) {
				f.failUnless(fsm.ProbeLogin)
				f.SetTarget(target)
				f.expectAfter(failureDelay/2, fsm.ClientProbe{})
				f.failWith()
				f.expectAfter(time.Second, fsm.ClientProbe{Epoch: target.Epoch})
			})
		})
	}
}

func TestClientProberReportsWhetherAllDatabasesAreReadOnly(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		app := fsm.ProbeFailure{Database: "app", Step: fsm.ProbeWrite, Error: "read-only", IsDatabaseReadOnly: true}
		web := fsm.ProbeFailure{Database: "web", Step: fsm.ProbeWrite, Error: "read-only", IsDatabaseReadOnly: true}
		f.failWith(app)
		f.expectAfter(time.Minute, probeSuccess)
		f.failWith(app, web)
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: web, AllDatabasesAreReadOnly: true})

		// A probe that hangs does not show that the databases are still read-only.
		_, release := f.hangIn(func(string) bool { return true })
		timedOut := fsm.ProbeFailure{Database: "web", Step: fsm.ProbeWrite}
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: timedOut})
		release()
		f.expectAfter(time.Minute, probeSuccess)

		unmanaged := app
		unmanaged.Database = fallbackDatabase
		f.failWith(unmanaged)
		f.SetTarget(ClientTarget{Epoch: firstEpoch})
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: unmanaged})
	})
}

func TestSlowCommitFailsOnlyAfterMaxCommitWait(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		commitIn := func(d time.Duration) {
			f.setProbe(func(ctx context.Context, _ string, onStep func(fsm.ProbeStep)) fsm.ProbeFailure {
				onStep(fsm.ProbeWrite)
				poll.Sleep(ctx, d)
				return fsm.ProbeFailure{}
			})
		}
		f.mustCommit.Store(true)
		time.Sleep(time.Second) // A fast probe comes first, so the slow one begins a whole interval later.
		commitIn(9900 * time.Millisecond)
		for range 1200 {
			require.Equal(t, fsm.ClientProbe{Epoch: firstEpoch}, f.Result())
			time.Sleep(100 * time.Millisecond)
		}
		commitIn(time.Hour)
		time.Sleep(2 * time.Minute)
		require.Equal(t, fsm.ProbeWrite, f.Result().Failure.Step)
	})
}
