package sim

import (
	"testing"
	"time"
)

// TestStandbyMissesRestartOfPrimary restarts a primary while the agent of its only standby is down. That standby's
// server follows the primary onto the new timeline by itself, and must not be cloned for it.
func TestStandbyMissesRestartOfPrimary(t *testing.T) {
	runScenario(t, 0, []int{2, 1}, func(s *scenario) string {
		if why := s.assignRoles(); why != "" {
			return why
		}
		rebuilds, epoch := s.w.countRebuilds(), s.w.latestGroup().Epoch
		s.candidate.agent.kill()
		s.killPostgres(s.primary)
		if s.awaitNextPrimary(0, epoch, time.Minute) != s.primary {
			return "the primary did not restart"
		}
		_ = sleep(s.ctx, 10*time.Second)
		s.restart(s.candidate)
		if why := s.w.converge(2, time.Minute); why != "" {
			return why
		}
		if s.w.countRebuilds() != rebuilds {
			return "the standby was rewound or cloned"
		}
		return ""
	})
}
