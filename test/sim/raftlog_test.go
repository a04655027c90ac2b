package sim

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// voteWithoutLog lets the primary acknowledge commits alone, while only the primary and one other voter know that the
// synchronous set is empty. Then the primary is lost, and that voter returns without those log entries.
func (s *scenario) voteWithoutLog() string {
	_, standbys := s.primaryAndStandbys(0)
	victim, absent := standbys[0], standbys[1]
	victim.agent.kill()
	victim.copyRaftLog()
	s.restart(victim)
	_ = sleep(s.ctx, 2*time.Second)
	s.powerOffFor(absent, 25*time.Second)
	s.setReplicationDelay(s.primary, victim, time.Minute)
	s.killPostgres(victim)
	if !s.awaitSyncSets(15*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 && p[0].K == 0 }) {
		return "the synchronous set does not become empty"
	}
	_ = sleep(s.ctx, 2*time.Second)
	s.powerOffFor(s.primary, 50*time.Second)
	// An empty store is recognized without any input that the simulation could remove, so the mutation uses the copy.
	damage := raftStoreOlder
	if !s.w.isRemoved(ruleRaftLog) {
		damage = []raftDamage{raftDirDeleted, raftStoreOlder, raftStoreEmptied}[s.w.seed%3]
	}
	s.reserve(victim, "power cut")
	s.switchOff(victim, time.Second, func() { victim.damageRaftLog(damage) })
	_ = sleep(s.ctx, 45*time.Second)
	s.setReplicationDelay(s.primary, victim, time.Millisecond)
	return ""
}

// TestVoterWithoutLog runs the schedule with each kind of damage.
func TestVoterWithoutLog(t *testing.T) {
	for seed := range uint64(3) {
		if why := (mutation{sizes: []int{3}, schedule: (*scenario).voteWithoutLog}).run(t, seed, ""); why != "" {
			t.Errorf("seed %d: %s", seed, why)
		}
	}
}
