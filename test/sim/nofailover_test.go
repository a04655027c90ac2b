package sim

import (
	"testing"
	"time"
)

// TestNemesisForcesNoTaggedPrimary checks that the random faults do not promote a member that is tagged nofailover. No
// election would choose that member again, although it may be the only one with every commit.
func TestNemesisForcesNoTaggedPrimary(t *testing.T) {
	const seedWithTag = 692471031
	runScenario(t, seedWithTag, []int{3}, func(s *scenario) string {
		tagged := s.w.machines[1]
		if !tagged.tags.NoFailover {
			return "the seed no longer tags " + tagged.name
		}
		if !s.enterMaintenance() ||
			!s.eventually(10*time.Second, func() bool { return s.primary.sentinel.fencingSuspended }) {
			return "maintenance mode did not begin"
		}
		defer s.endMaintenance(0)
		before, _ := s.w.lease(0)
		s.primary.stopManually()
		if !s.eventually(10*time.Second, func() bool { return s.primary.server.proc == nil }) {
			return "the primary did not stop"
		}
		s.endMaintenanceWith(tagged)
		if s.awaitNextPrimary(0, before, 10*time.Second) == tagged {
			return tagged.name + " became primary"
		}
		return ""
	}, func(w *World) { w.defaultConfig = false })
}
