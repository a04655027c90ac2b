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
			act(t, seed, []int{2, 3}, func(s *scene) string {
				if why := s.trust(); why != "" {
					return why
				}
				before, _ := s.w.lease(0)
				if why := s.majorityGone(14 * time.Second); why != "" {
					return why
				}
				if after, _ := s.w.lease(0); after != before {
					return fmt.Sprintf("epoch %s became %s although only the Raft majority was down", before, after)
				}
				_ = pause(s.ctx, time.Second) // Soon afterwards the majority fails again, and then a member.
				return s.memberGone()
			})
		})
	}
}

// enableFailsafe enables failsafe mode and waits until it takes effect.
func (s *scene) trust() string {
	ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
	defer cancel()
	res, err := s.old.agent.node.Submit(ctx, fsm.GroupSet{Group: 0, Values: fsm.SettingValues{"failsafe": "true"}})
	if err != nil || !res.OK {
		return fmt.Sprintf("failsafe: %s %v", res.Reason, err)
	}
	for len(s.w.newest().Eligible) < 2 {
		if err := pause(ctx, 100*time.Millisecond); err != nil {
			return "failsafe mode did not take effect"
		}
	}
	return ""
}

// otherGroupMachines returns the machines outside group 0, which form the Raft majority.
func (s *scene) far() []*machine {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.w.machines), func(m *machine) bool { return m.group == 0 })
}

func (s *scene) acked() uint64 {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return uint64(len(s.w.group(0).acked))
}

// loseMajority powers off the Raft majority and checks that the primary keeps acknowledging writes.
func (s *scene) majorityGone(long time.Duration) string {
	for _, m := range s.far() {
		s.powerCut(m, long)
	}
	_ = pause(s.ctx, long-2*time.Second)
	before := s.acked()
	_ = pause(s.ctx, time.Second)
	if s.acked() == before || !s.old.agent.agent.Failsafe().Active {
		return fmt.Sprintf("failsafe mode failed: %d writes acknowledged, and %d one second later: %+v",
			before, s.acked(), s.old.agent.agent.Failsafe())
	}
	s.pending.Wait()
	return s.w.converge(2, 60*time.Second)
}

// loseMajorityAndMember powers off the Raft majority and then the only standby. The primary must stop when the
// standby's pledge (its agreement not to take part in an election) expires.
func (s *scene) memberGone() string {
	for _, m := range s.far() {
		s.powerCut(m, 20*time.Second)
	}
	_ = pause(s.ctx, 8*time.Second)
	if !s.old.agent.agent.Failsafe().Active {
		return "failsafe mode is not active"
	}
	s.powerCut(s.to, 12*time.Second)
	_ = pause(s.ctx, 4600*time.Millisecond)
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	if p := s.old.server.proc; p != nil && p.primary && !p.stopping {
		return "the primary is still up although a member is down"
	}
	return ""
}
