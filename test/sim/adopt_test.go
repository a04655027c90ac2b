package sim

import (
	"fmt"
	"testing"
	"time"
)

// TestPrimaryStartedManuallyAsMaintenanceEnds starts the primary manually just before the sentinel resumes fencing, so
// that the agent finds an unsupervised writable server. The group must accept writes again.
func TestPrimaryStartedByHandAsMaintenanceEnds(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			act(t, seed, []int{3}, func(s *scene) string {
				if !s.maintained() {
					return "maintenance mode did not start"
				}
				s.old.stopByHand()
				if !s.soon(10*time.Second, func() bool { return s.old.server.proc == nil }) {
					return "the primary did not stop"
				}
				_ = pause(s.ctx, 2*time.Second)
				s.w.mu.Lock()
				s.old.sentinel.beforeHold = func() {
					s.old.start()
					s.old.server.proc.goOn()
				}
				s.w.mu.Unlock()
				if !s.released() {
					return "maintenance mode did not end"
				}
				return s.w.converge(1, 60*time.Second)
			})
		})
	}
}
