package sim

import (
	"fmt"
	"testing"
	"time"

	"matriarch/fsm"
)

// TestTaggedLastPrimaryIsElectedAgain checks that a primary with the tag nofailover returns after a crash, if no other
// member has every commit.
func TestTaggedLastPrimaryIsElectedAgain(t *testing.T) {
	runScenario(t, 0, []int{3}, func(s *scenario) string {
		tagged := s.candidate
		if why := s.allowLoneCommits(); why != "" {
			return why
		}
		if why := s.setTags(tagged, fsm.Tags{NoFailover: true}); why != "" {
			return why
		}
		if !s.enterMaintenance() {
			return "maintenance mode did not begin"
		}
		before, _ := s.w.lease(0)
		s.primary.stopManually()
		if !s.eventually(10*time.Second, func() bool { return s.primary.server.proc == nil }) {
			return "the primary did not stop"
		}
		s.endMaintenanceWith(tagged)
		if s.awaitNextPrimary(0, before, 20*time.Second) != tagged {
			return tagged.name + " did not become primary"
		}
		if why := s.w.converge(1, time.Minute); why != "" {
			return why
		}
		_, standbys := s.primaryAndStandbys(0)
		for _, m := range standbys {
			s.w.net.Cut(tagged.pgHost, m.pgHost)
		}
		if why := s.awaitWrite(); why != "" { // Only the primary has this write.
			return why
		}
		s.killPostgres(tagged)
		for _, m := range standbys {
			s.w.net.Drop(tagged.pgHost, m.pgHost)
		}
		s.w.net.HealAll()
		return s.awaitWriteOn(tagged)
	})
}

// TestWALOfTaggedStandbyIsCopied loses the primary while only a standby with the tag nofailover has the last commits.
func TestWALOfTaggedStandbyIsCopied(t *testing.T) {
	runScenario(t, 0, []int{3}, func(s *scenario) string {
		if why := s.setTags(s.otherStandby(), fsm.Tags{NoFailover: true}); why != "" {
			return why
		}
		s.w.net.Cut(s.primary.pgHost, s.candidate.pgHost)
		for range 2 { // The second write has begun after the cut.
			if why := s.awaitWrite(); why != "" {
				return why
			}
		}
		defer s.powerOffUntilRepair(s.primary)()
		s.w.net.Drop(s.primary.pgHost, s.candidate.pgHost)
		s.w.net.HealAll()
		return s.awaitWriteOn(s.candidate)
	})
}

func (s *scenario) setTags(m *machine, tags fsm.Tags) string {
	s.w.mu.Lock()
	m.tags = tags
	s.w.mu.Unlock()
	res, err := control{m.agent}.Submit(s.ctx, fsm.NodePut{Node: m.node()})
	if err != nil || !res.OK {
		return fmt.Sprintf("could not tag %s: %s %v", m.name, res.Reason, err)
	}
	return ""
}
