package sim

import (
	"fmt"
	"testing"
	"time"

	"matriarch/fsm"
)

// powerOffUntilRepair cuts a machine's power, and returns the function that boots it again.
func (s *scenario) powerOffUntilRepair(m *machine) (repair func()) {
	repaired := make(chan struct{})
	s.reserve(m, "power cut")
	s.switchOff(m, 0, func() { <-repaired })
	return func() { close(repaired); s.pending.Wait() }
}

// awaitWriteWithin is awaitWrite with a limit on the simulated time.
func (s *scenario) awaitWriteWithin(limit time.Duration) string {
	began := time.Now()
	if why := s.awaitWrite(); why != "" {
		return why
	}
	if took := time.Since(began); took > limit {
		return fmt.Sprintf("commits resumed after %s, and not within %s", took, limit)
	}
	return ""
}

func withDefaultTTL(w *World) {
	w.ttl = fsm.DefaultSettings().TTL
	w.clientTimeout = 100 * time.Millisecond
}

func TestRebootedStandbyRelievesLaggingOne(t *testing.T) {
	runScenario(t, 0, []int{3}, func(s *scenario) string {
		defer s.leaveBehind(s.otherStandby())()
		if why := s.awaitWrite(); why != "" {
			return why
		}
		repair := s.powerOffUntilRepair(s.candidate)
		_ = sleep(s.ctx, 10*time.Second)
		repair()
		return s.awaitWriteWithin(10 * time.Second)
	}, withDefaultTTL)
}

func TestLostCandidateCostsNoLease(t *testing.T) {
	runScenario(t, 0, []int{3}, func(s *scenario) string {
		before, _ := s.w.lease(0)
		if err := s.submit(s.primary, 0, s.operation(fsm.Switchover, true)); err != nil {
			return "refused: " + err.Error()
		}
		for epoch := before; !before.Less(epoch); epoch, _ = s.w.lease(0) {
			_ = sleep(s.ctx, time.Millisecond)
		}
		defer s.powerOffUntilRepair(s.candidate)()
		return s.awaitWriteWithin(7 * time.Second)
	}, withDefaultTTL, func(w *World) { w.earlyFailover = true })
}
