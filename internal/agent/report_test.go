package agent

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestPromotingIsNotOpen checks that a promoted server is not reported as accepting clients before its first
// synchronous commit. Until then the server is read-only.
func TestPromotingIsNotOpen(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.hooks["promoted"] = func(context.Context) error { time.Sleep(2 * time.Second); return nil }
	}, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() { grantLeaseToB(b); b.obs.Conf.Phase = decide.Open })
		time.Sleep(1900 * time.Millisecond)
		b.mu.Lock()
		defer b.mu.Unlock()
		if r := b.keepalives[len(b.keepalives)-1].Report; r.Role != "primary" || r.Open {
			b.t.Errorf("during the promotion it reports role %s, open %t", r.Role, r.Open)
		}
	})
}

// TestRestartIsReportedBeforeShutdown checks that the proxies can learn of a standby's restart while it waits for its
// readers to leave.
func TestRestartIsReportedBeforeShutdown(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() { b.agent.cfg.AwaitReadersLeft = func(context.Context) { time.Sleep(2 * time.Second) } })
		require.NoError(b.t, b.agent.Restart(b.t.Context()))
		time.Sleep(time.Second)
		require.Zero(b.t, b.count("stop"))
		b.mu.Lock()
		defer b.mu.Unlock()
		require.Equal(b.t, fsm.StateRestarting, b.keepalives[len(b.keepalives)-1].Report.State)
	})
}

// reportedFault returns the fault in the last keepalive.
func (b *fixture) reportedFault() fsm.ConditionCode {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.keepalives) == 0 {
		return ""
	}
	return b.keepalives[len(b.keepalives)-1].Report.Fault().Code
}

// awaitFault waits until keepalives report the fault, and returns how long that took.
func (b *fixture) awaitFault(reason fsm.ConditionCode) time.Duration {
	b.t.Helper()
	began := time.Now()
	for b.reportedFault() != reason {
		if time.Since(began) > time.Minute {
			b.t.Fatalf("keepalives report %q, want %q", b.reportedFault(), reason)
		}
		time.Sleep(50 * time.Millisecond)
	}
	return time.Since(began)
}

// TestFaultIsReported checks that the keepalives and the main loop report a fault of the server, and the recovery from
// it.
func TestFaultIsReported(t *testing.T) {
	for self, prepare := range map[fsm.NodeID]func(*fixture){"a": asPrimary, "b": asStandby} {
		withAgent(t, self, prepare, func(b *fixture) {
			b.update(func() { b.probe = failingProbe("53200") })
			if took := b.awaitFault(fsm.FaultOutOfMemory); took > 12*time.Second {
				b.t.Errorf("%s reported the fault after %s", self, took)
			}
			time.Sleep(time.Minute)
			if s := b.agent.health.Fault(); s.Code == "" || b.agent.Snapshot().Report.Fault() != s {
				b.t.Errorf("%s has the fault %+v, and the report %+v", self, s, b.agent.Snapshot().Report)
			}
			b.update(func() { b.probe = nil })
			b.awaitFault("")
		})
	}
}

func failingProbe(sqlState string) func(context.Context, bool, func()) fsm.HealthCheck {
	return func(context.Context, bool, func()) fsm.HealthCheck {
		return fsm.HealthCheck{Failed: true, Code: sqlState, Text: sqlState}
	}
}

// TestSlowShutdownIsNoFault checks that no fault is reported for a server that refuses sessions because the agent is
// stopping it.
func TestSlowShutdownIsNoFault(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.hooks["stop"] = hang
	}, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.probe = failingProbe("57P03")
			b.updateGroup(func(g *fsm.Group) {
				g.Op = &fsm.Operation{ID: "o", Kind: fsm.Switchover, To: "b", Phase: fsm.Demote, Epoch: epochN(1)}
			})
		})
		for range 90 {
			time.Sleep(100 * time.Millisecond)
			if r := b.reportedFault(); r != "" {
				b.t.Fatalf("keepalives report %q", r)
			}
		}
		if b.count("stop") == 0 {
			t.Error("nothing was stopped")
		}
	})
}

// TestFaultIsReportedWhileLoopHangs checks that keepalives report a fault while a hung disk blocks the main loop.
func TestFaultIsReportedWhileLoopHangs(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(2 * time.Second)
		block := make(chan struct{})
		b.update(func() { b.diskBlocked = block })
		time.Sleep(time.Second)
		b.update(func() { b.disks = []fsm.Disk{{Path: "/d", Errno: "EIO", Inodes: -1}} })
		b.awaitFault(fsm.FaultIOError.Code())
		if b.agent.Snapshot().Report.IsUnhealthy() {
			t.Error("the main loop was not blocked, so nothing was tested")
		}
		close(block)
		b.update(func() { b.diskBlocked = nil })
	})
}

func TestStartedServerIsNotReportedAsStarting(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		for hasStarted, want := range map[bool]fsm.NodeState{false: fsm.StateStarting, true: fsm.StateUnknown} {
			b.update(func() { b.obs.PG, b.obs.HasStarted = decide.Postgres{UnreachableReason: "CRC"}, hasStarted })
			time.Sleep(5 * time.Second)
			r := b.agent.Snapshot().Report
			if r.State != want || r.Conditions.Has(fsm.MonitoringFails) != hasStarted {
				b.t.Errorf("has started %t: state %s, conditions %v", hasStarted, r.State, r.Conditions)
			}
		}
	})
}
