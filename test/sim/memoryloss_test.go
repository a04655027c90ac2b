package sim

import "time"

// damageOnlyCurrentStandby damages the WAL of the only standby that has every commit, just as the primary fails.
func (s *scene) damageOnlyWitness() string {
	_, standbys := s.cast(0)
	ahead, behind := standbys[0], standbys[1]
	s.lag(s.old, behind, 2*time.Second)
	defer s.lag(s.old, behind, time.Millisecond)
	_ = pause(s.ctx, s.w.draw(1500*time.Millisecond, 1900*time.Millisecond))
	if !s.damageWAL(ahead, 10) {
		return "the standby is not streaming"
	}
	s.down(s.old, 30*time.Second)
	_ = pause(s.ctx, 12*time.Second)
	return ""
}

// rollBackOnlySyncStandby restores an older snapshot of the only synchronous standby, just as the primary fails.
func (s *scene) copyOnlyWitness() string {
	_, standbys := s.cast(0)
	s.down(standbys[1], 18*time.Second)
	_ = pause(s.ctx, 8*time.Second)
	if !s.replaceWithCopy(standbys[0]) {
		return "the standby reported no later flush position"
	}
	s.down(s.old, 40*time.Second)
	_ = pause(s.ctx, 25*time.Second)
	return ""
}

// endWithSilentPrimary lets the primary commit alone during maintenance, cuts its power, and names a standby instead.
func (s *scene) endWithSilentPrimary() string {
	_, standbys := s.cast(0)
	isFencingSuspended := func() bool { return standbys[0].sentinel.free && standbys[1].sentinel.free }
	if !s.maintained() || !s.soon(10*time.Second, isFencingSuspended) {
		return "maintenance mode did not start"
	}
	for _, m := range standbys {
		m.stopByHand()
	}
	_ = pause(s.ctx, 6*time.Second)
	s.down(s.old, 20*time.Second)
	_ = pause(s.ctx, 3*time.Second)
	s.endMaintenanceWith(standbys[0])
	_ = pause(s.ctx, 20*time.Second)
	s.endMaintenance(0)
	return ""
}
