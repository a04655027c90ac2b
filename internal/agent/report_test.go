package agent

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// A promoted standby is read-only until its first synchronous commit, and must not be reported as open until then.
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
			b.t.Fatalf("keepalives say %q, want %q", b.reportedFault(), reason)
		}
		time.Sleep(50 * time.Millisecond)
	}
	return time.Since(began)
}

func assertBetween(t *testing.T, what string, d, least, most time.Duration) {
	t.Helper()
	if d < least || d > most {
		t.Errorf("%s took %s, want %s to %s", what, d, least, most)
	}
}

// hangingProbe returns a probe that blocks until let is closed. It counts the probes that block at once.
func hangingProbe(
	open *atomic.Int32, most *atomic.Int32, connects bool, let chan struct{},
) func(context.Context, bool, func()) fsm.Trial {
	return func(ctx context.Context, _ bool, connected func()) fsm.Trial {
		if n := open.Add(1); n > most.Load() {
			most.Store(n)
		}
		defer open.Add(-1)
		if connects {
			connected()
		}
		select {
		case <-let:
			return fsm.Trial{Connected: true}
		case <-ctx.Done():
			return fsm.Trial{Failed: true, Text: ctx.Err().Error()}
		}
	}
}

// A fault and the recovery from it are each reported only after unhealthy_after. At most two probes hang.
func TestFaultIsReported(t *testing.T) {
	for name, tc := range map[string]struct {
		self     fsm.NodeID
		prepare  func(*fixture)
		connects bool
		reason   fsm.ConditionCode
		pace     time.Duration
	}{
		"no session":              {"a", asPrimary, false, fsm.FaultSessionsHang, 2 * time.Second},
		"no write":                {"a", asPrimary, true, fsm.FaultWALHangs, 2 * time.Second},
		"no session on a standby": {"b", asStandby, false, fsm.FaultSessionsHang, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withAgent(t, tc.self, tc.prepare, func(b *fixture) {
				time.Sleep(3 * time.Second)
				let := make(chan struct{})
				var open, most atomic.Int32
				b.update(func() { b.probe = hangingProbe(&open, &most, tc.connects, let) })
				assertBetween(t, "telling", b.awaitFault(tc.reason), 5*time.Second, 7*time.Second+tc.pace)
				time.Sleep(time.Minute)
				if b.reportedFault() != tc.reason || most.Load() != 2 {
					t.Errorf("after a minute: %q, with up to %d sessions", b.reportedFault(), most.Load())
				}
				if s := b.agent.health.Fault(); s.Code == "" || b.agent.Snapshot().Report.Fault() != s {
					t.Errorf("it tells %+v, its report is %+v", s, b.agent.Snapshot().Report)
				}
				close(let)
				assertBetween(t, "telling the cure", b.awaitFault(""), 5*time.Second, 8*time.Second)
			})
		})
	}
}

// Brief failures, a full server and a shutdown in progress are not faults.
func TestHealthyServerReportsNoFault(t *testing.T) {
	fails := func(code string) func(context.Context, bool, func()) fsm.Trial {
		return func(context.Context, bool, func()) fsm.Trial {
			return fsm.Trial{Failed: true, Code: code, Text: code}
		}
	}
	watch := func(b *fixture, d time.Duration) {
		for range int(d / (100 * time.Millisecond)) {
			time.Sleep(100 * time.Millisecond)
			if r := b.reportedFault(); r != "" {
				b.t.Fatalf("keepalives say %q", r)
			}
		}
	}
	t.Run("moments", func(t *testing.T) {
		withAgent(t, "a", asPrimary, func(b *fixture) {
			for range 10 {
				b.update(func() { b.probe = fails("53200") })
				watch(b, 4*time.Second)
				b.update(func() { b.probe = nil })
				watch(b, 3*time.Second)
			}
		})
	})
	t.Run("too many clients", func(t *testing.T) {
		withAgent(t, "a", asPrimary, func(b *fixture) {
			b.update(func() { b.probe = fails("53300") })
			watch(b, 30*time.Second)
		})
	})
	t.Run("a stop that takes its time", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.hooks["stop"] = hang
		}, func(b *fixture) {
			time.Sleep(time.Second)
			b.update(func() {
				b.probe = fails("57P03")
				b.updateGroup(func(g *fsm.Group) {
					g.Op = &fsm.Operation{ID: "o", Kind: fsm.Switchover, To: "b", Phase: fsm.Demote, Epoch: epochN(1)}
				})
			})
			watch(b, 9*time.Second)
			if b.count("stop") == 0 {
				t.Error("nothing was stopped")
			}
		})
	})
	t.Run("well at rest, and cheap", func(t *testing.T) {
		withAgent(t, "a", asPrimary, func(b *fixture) {
			watch(b, time.Minute)
			b.mu.Lock()
			defer b.mu.Unlock()
			if b.probes < 25 || b.probes > 35 {
				t.Errorf("%d tries in a minute", b.probes)
			}
		})
	})
}

// A disk that hangs blocks the loop, but not the keepalives.
func TestFaultIsReportedWhileLoopHangs(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(2 * time.Second)
		block := make(chan struct{})
		b.update(func() { b.diskBlocked = block })
		time.Sleep(time.Second)
		b.update(func() { b.disks = []fsm.Disk{{Path: "/d", Errno: "EIO", Inodes: -1}} })
		b.awaitFault(fsm.FaultIOError)
		if b.agent.Snapshot().Report.IsUnhealthy() {
			t.Error("the loop goes on: nothing was tested")
		}
		close(block)
		b.update(func() { b.diskBlocked = nil })
	})
}
