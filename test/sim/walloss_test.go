package sim

import "time"

// damageOnlyCurrentStandby damages the WAL of the only standby that has every commit, just as the primary fails.
func (s *scenario) damageOnlyCurrentStandby() string {
	_, standbys := s.primaryAndStandbys(0)
	ahead, behind := standbys[0], standbys[1]
	s.setReplicationDelay(s.primary, behind, 2*time.Second)
	defer s.setReplicationDelay(s.primary, behind, time.Millisecond)
	_ = sleep(s.ctx, s.w.randDuration(1500*time.Millisecond, 1900*time.Millisecond))
	if !s.damageWAL(ahead, 10) {
		return "the standby is not streaming"
	}
	s.powerOffFor(s.primary, 30*time.Second)
	_ = sleep(s.ctx, 12*time.Second)
	return ""
}

// rollBackOnlySyncStandby restores an older snapshot of the only synchronous standby, just as the primary fails.
func (s *scenario) rollBackOnlySyncStandby() string {
	_, standbys := s.primaryAndStandbys(0)
	s.powerOffFor(standbys[1], 18*time.Second)
	_ = sleep(s.ctx, 8*time.Second)
	if !s.replaceWithCopy(standbys[0]) {
		return "the standby reported no later flush position"
	}
	s.powerOffFor(s.primary, 40*time.Second)
	_ = sleep(s.ctx, 25*time.Second)
	return ""
}

// endWithSilentPrimary lets the primary commit alone during maintenance, cuts its power, and names a standby instead.
func (s *scenario) endWithSilentPrimary() string {
	if why := s.allowLoneCommits(); why != "" {
		return why
	}
	_, standbys := s.primaryAndStandbys(0)
	isFencingSuspended := func() bool {
		return standbys[0].sentinel.fencingSuspended && standbys[1].sentinel.fencingSuspended
	}
	if !s.enterMaintenance() || !s.eventually(10*time.Second, isFencingSuspended) {
		return "maintenance mode did not start"
	}
	for _, m := range standbys {
		m.stopManually()
	}
	_ = sleep(s.ctx, 6*time.Second)
	s.powerOffFor(s.primary, 20*time.Second)
	_ = sleep(s.ctx, 3*time.Second)
	s.endMaintenanceWith(standbys[0])
	_ = sleep(s.ctx, 20*time.Second)
	s.endMaintenance(0)
	return ""
}
