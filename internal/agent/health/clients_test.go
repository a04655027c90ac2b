package health

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
)

var (
	firstEpoch   = fsm.Epoch{Inc: 1, N: 1}
	firstTarget  = ClientTarget{Epoch: firstEpoch, Postmaster: 1, Databases: []string{"app", "web"}}
	probeSuccess = fsm.ClientProbe{Epoch: firstEpoch}
)

// clientFixture is a running ClientProber whose probes are fake.
type clientFixture struct {
	*ClientProber
	t      *testing.T
	probe  atomic.Pointer[ClientProbeFunc] // If it is nil, probes succeed.
	probes atomic.Int32
}

func withClientProber(t *testing.T, body func(*clientFixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &clientFixture{t: t}
		f.ClientProber = NewClientProber(
			func(ctx context.Context, database string, onStep func(fsm.ProbeStep)) fsm.ProbeFailure {
				f.probes.Add(1)
				if probe := f.probe.Load(); probe != nil {
					return (*probe)(ctx, database, onStep)
				}
				return fsm.ProbeFailure{}
			}, func() {}, slog.New(slog.DiscardHandler))
		go f.Run(t.Context())
		f.expectAfter(time.Minute, fsm.ClientProbe{})
		f.SetTarget(firstTarget)
		f.expectAfter(0, probeSuccess)
		body(f)
	})
}

func (f *clientFixture) setProbe(probe ClientProbeFunc) { f.probe.Store(&probe) }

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

func TestLastingProbeFailureIsReported(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		worker := fsm.ProbeFailure{Database: "app", Step: fsm.ProbeWorkers, Worker: 2, Error: "no route"}
		local := fsm.ProbeFailure{Database: "web", Step: fsm.ProbeLogin, Error: "an error that is in no list"}
		f.failWith(worker)
		f.expectAfter(clientProbeInterval+failureDelay/2, probeSuccess)
		f.expectAfter(failureDelay, fsm.ClientProbe{Epoch: firstEpoch, Failure: worker})
		f.failWith(worker, local)
		f.expectAfter(time.Hour, fsm.ClientProbe{Epoch: firstEpoch, Failure: local})
		f.failWith()
		f.expectAfter(clientProbeInterval, probeSuccess)
	})
}

func TestHangingClientProbeIsReportedAndNotRepeated(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		release, before := make(chan struct{}), f.probes.Load()
		f.setProbe(func(_ context.Context, _ string, onStep func(fsm.ProbeStep)) fsm.ProbeFailure {
			onStep(fsm.ProbeWrite)
			<-release
			return fsm.ProbeFailure{}
		})
		hangs := fsm.ClientProbe{Epoch: firstEpoch, Failure: fsm.ProbeFailure{Database: "app", Step: fsm.ProbeWrite}}
		f.expectAfter(clientProbeInterval+clientProbeTimeout, hangs)
		f.expectAfter(time.Hour, hangs)
		if n := f.probes.Load() - before; n != 1 {
			t.Errorf("%d probes were started, want 1", n)
		}
		close(release)
		f.expectAfter(0, probeSuccess)
	})
}

func TestOldSuccessProvesNothing(t *testing.T) {
	withClientProber(t, func(f *clientFixture) {
		// No single database reaches its timeout, but the first slow round ends after maxSuccessAge.
		f.setProbe(func(context.Context, string, func(fsm.ProbeStep)) fsm.ProbeFailure {
			time.Sleep(clientProbeTimeout - time.Second)
			return fsm.ProbeFailure{}
		})
		f.expectAfter(maxSuccessAge+time.Millisecond, fsm.ClientProbe{})
		f.expectAfter(time.Second, probeSuccess)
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
				f.failWith(fsm.ProbeFailure{Database: "app", Step: fsm.ProbeLogin, Error: "starting"})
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
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: app})
		f.failWith(web)
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: web})
		f.failWith(app, web)
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: app, AllDatabasesAreReadOnly: true})

		// A probe that hangs does not show that the databases are still read-only.
		release := make(chan struct{})
		f.setProbe(func(context.Context, string, func(fsm.ProbeStep)) fsm.ProbeFailure {
			<-release
			return fsm.ProbeFailure{}
		})
		timedOut := fsm.ProbeFailure{Database: "app", Step: fsm.ProbeLogin}
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: timedOut})
		close(release)
		f.expectAfter(time.Minute, probeSuccess)

		unmanaged := app
		unmanaged.Database = fallbackDatabase
		f.failWith(unmanaged)
		f.SetTarget(ClientTarget{Epoch: firstEpoch})
		f.expectAfter(time.Minute, fsm.ClientProbe{Epoch: firstEpoch, Failure: unmanaged})
	})
}
