package sim

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// allowLoneCommits sets strict=false, for a schedule in which a group of three commits without a standby.
func (s *scenario) allowLoneCommits() string {
	if err := s.w.setGroup(s.ctx, s.primary, fsm.GroupSet{Values: fsm.SettingValues{"strict": "false"}}); err != nil {
		return err.Error()
	}
	return ""
}

// cutReplication cuts the PostgreSQL links between a machine and the others, until the returned function is called.
func (s *scenario) cutReplication(m *machine, others ...*machine) (heal func()) {
	setCut := func(isCut bool) {
		for _, o := range others {
			s.setLinkCut(m.pgHost, o.pgHost, isCut)
			s.setLinkCut(o.pgHost, m.pgHost, isCut)
		}
	}
	s.w.recordFault("%s: replication is cut", m.name)
	setCut(true)
	return func() { setCut(false) }
}

func TestPrimaryWithoutReplicationIsReplaced(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		_, standbys := s.primaryAndStandbys(0)
		defer s.cutReplication(s.primary, standbys...)()
		_ = sleep(s.ctx, time.Second)
		if why := s.awaitWrite(); why != "" {
			return why
		}
		if _, primary := s.w.lease(0); primary == s.primary {
			return "the primary was not replaced"
		}
		return ""
	})
}

// TestCommitsWaitWhileAllReplicationIsCut cuts the standbys off one after the other, and lets the first one return.
func TestCommitsWaitWhileAllReplicationIsCut(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		epoch, _ := s.w.lease(0)
		_, standbys := s.primaryAndStandbys(0)
		defer s.cutReplication(standbys[0], standbys[1])()
		healFirst := s.cutReplication(s.primary, standbys[0])
		_ = sleep(s.ctx, 10*time.Second)
		defer s.cutReplication(s.primary, standbys[1])()
		_ = sleep(s.ctx, 30*time.Second)
		if g := s.w.latestGroup(); g.Epoch != epoch || g.Sync.Target().K != 1 {
			return "the group has failed over, or commits alone"
		}
		healFirst()
		return s.awaitWriteOn(s.primary)
	})
}

// TestNewPrimaryWaitsForFormerPrimary loses the only follower of an election's winner. The former primary must be able
// to rejoin a primary that has not opened.
func TestNewPrimaryWaitsForFormerPrimary(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		epoch, _ := s.w.lease(0)
		_, standbys := s.primaryAndStandbys(0)
		defer s.cutReplication(standbys[0], standbys[1])()
		heal := s.cutReplication(s.primary, standbys...)
		_ = sleep(s.ctx, time.Second) // The primary writes WAL that no standby gets.
		s.powerOffFor(s.primary, 45*time.Second)
		heal()
		winner := s.awaitNextPrimary(0, epoch, 40*time.Second)
		if winner == nil {
			return "no standby was elected"
		}
		_ = sleep(s.ctx, 10*time.Second)
		if s.w.latestGroup().IsOpen() {
			return "the winner has opened without a standby"
		}
		return s.awaitWriteOn(winner)
	})
}

// TestUnreachableWinnerIsReplaced blocks the port of an election's winner before any standby has followed it.
func TestUnreachableWinnerIsReplaced(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		epoch, _ := s.w.lease(0)
		_, standbys := s.primaryAndStandbys(0)
		defer s.cutReplication(standbys[0], standbys[1])()
		back := s.disconnect(s.primary)
		winner := s.awaitNextPrimary(0, epoch, 40*time.Second)
		back()
		if winner == nil {
			return "no standby was elected"
		}
		defer s.cutReplication(winner, s.primary)()
		if s.awaitNextPrimary(0, s.w.latestGroup().Epoch, 2*time.Minute) == nil {
			return "the winner was not replaced"
		}
		return s.awaitWrite()
	})
}
