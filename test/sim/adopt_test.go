package sim

import (
	"fmt"
	"testing"
	"time"
)

// TestPrimaryStartedManuallyAsMaintenanceEnds starts the primary manually just before the sentinel resumes fencing, so
// that the agent finds an unsupervised writable server. The group must accept writes again.
func TestPrimaryStartedManuallyAsMaintenanceEnds(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{3}, func(s *scenario) string {
				if !s.enterMaintenance() {
					return "maintenance mode did not start"
				}
				s.primary.stopManually()
				if !s.eventually(10*time.Second, func() bool { return s.primary.server.proc == nil }) {
					return "the primary did not stop"
				}
				_ = sleep(s.ctx, 2*time.Second)
				s.w.mu.Lock()
				s.primary.sentinel.beforeResume = func() {
					s.primary.start()
					s.primary.server.proc.resumeAsPrimary()
				}
				s.w.mu.Unlock()
				if !s.leaveMaintenance() {
					return "maintenance mode did not end"
				}
				return s.w.converge(1, 60*time.Second)
			})
		})
	}
}
