package sim

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// voteWithoutLog lets the primary acknowledge commits alone, while only the primary and one other voter know that the
// synchronous set is empty. Then the primary is lost, and that voter returns without those log entries.
func (s *scene) voteWithoutLog() string {
	_, standbys := s.cast(0)
	victim, absent := standbys[0], standbys[1]
	victim.agent.kill()
	victim.copyRaftLog()
	s.restart(victim)
	_ = pause(s.ctx, 2*time.Second)
	s.down(absent, 25*time.Second)
	s.lag(s.old, victim, time.Minute)
	s.killPostgres(victim)
	if !s.pairs(15*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 && p[0].K == 0 }) {
		return "the synchronous set does not become empty"
	}
	_ = pause(s.ctx, 2*time.Second)
	s.down(s.old, 50*time.Second)
	// An empty store is recognized without any input that the simulation could remove, so the mutation uses the copy.
	damage := raftStoreOlder
	if !s.w.lacks(ruleRaftLog) {
		damage = []raftDamage{raftDirDeleted, raftStoreOlder, raftStoreEmptied}[s.w.seed%3]
	}
	s.take(victim, "power cut")
	s.switchOff(victim, time.Second, func() { victim.damageRaftLog(damage) })
	_ = pause(s.ctx, 45*time.Second)
	s.lag(s.old, victim, time.Millisecond)
	return ""
}

// TestVoterWithoutLog runs the schedule with each kind of damage.
func TestVoterWithoutLog(t *testing.T) {
	for seed := range uint64(3) {
		if why := (mutation{sizes: []int{3}, play: (*scene).voteWithoutLog}).perform(t, seed, ""); why != "" {
			t.Errorf("seed %d: %s", seed, why)
		}
	}
}
