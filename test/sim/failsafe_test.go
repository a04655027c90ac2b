package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
)

// TestFailsafe powers off the Raft majority while all members of group 0 stay up. It checks that the primary keeps
// acknowledging writes, stays in the same epoch when the majority returns, and stops in time if a member fails as well.
func TestFailsafe(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{2, 3}, func(s *scenario) string {
				if why := s.enableFailsafe(); why != "" {
					return why
				}
				before, _ := s.w.lease(0)
				if why := s.loseMajority(14 * time.Second); why != "" {
					return why
				}
				if after, _ := s.w.lease(0); after != before {
					return fmt.Sprintf("epoch %s became %s although only the Raft majority was down", before, after)
				}
				_ = sleep(s.ctx, time.Second) // Soon afterwards the majority fails again, and then a member.
				return s.loseMajorityAndMember()
			})
		})
	}
}

// enableFailsafe enables failsafe mode and waits until it takes effect.
func (s *scenario) enableFailsafe() string {
	ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
	defer cancel()
	res, err := s.primary.agent.node.Submit(ctx, fsm.GroupSet{Group: 0, Values: fsm.SettingValues{"failsafe": "true"}})
	if err != nil || !res.OK {
		return fmt.Sprintf("failsafe: %s %v", res.Reason, err)
	}
	for len(s.w.latestGroup().Eligible) < 2 {
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return "failsafe mode did not take effect"
		}
	}
	return ""
}

// otherGroupMachines returns the machines outside group 0, which form the Raft majority.
func (s *scenario) otherGroupMachines() []*machine {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.w.machines), func(m *machine) bool { return m.group == 0 })
}

func (s *scenario) countAcked() uint64 {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return uint64(len(s.w.group(0).acked))
}

// loseMajority powers off the Raft majority and checks that the primary keeps acknowledging writes.
func (s *scenario) loseMajority(long time.Duration) string {
	for _, m := range s.otherGroupMachines() {
		s.powerCut(m, long)
	}
	_ = sleep(s.ctx, long-2*time.Second)
	before := s.countAcked()
	_ = sleep(s.ctx, time.Second)
	if s.countAcked() == before || !s.primary.agent.agent.Failsafe().Active {
		return fmt.Sprintf("failsafe mode failed: %d writes acknowledged, and %d one second later: %+v",
			before, s.countAcked(), s.primary.agent.agent.Failsafe())
	}
	s.pending.Wait()
	return s.w.converge(2, 60*time.Second)
}

// loseMajorityAndMember powers off the Raft majority and then the only standby. The primary must stop before the
// standby's pledge (its promise not to become primary for one lease TTL) expires.
func (s *scenario) loseMajorityAndMember() string {
	for _, m := range s.otherGroupMachines() {
		s.powerCut(m, 20*time.Second)
	}
	_ = sleep(s.ctx, 8*time.Second)
	if !s.primary.agent.agent.Failsafe().Active {
		return "failsafe mode is not active"
	}
	s.powerCut(s.candidate, 12*time.Second)
	_ = sleep(s.ctx, 4600*time.Millisecond)
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	if p := s.primary.server.proc; p != nil && p.primary && !p.stopping {
		return "the primary is still up although a member is down"
	}
	return ""
}
