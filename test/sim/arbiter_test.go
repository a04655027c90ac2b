package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/full"
)

// TestArbiter runs two servers and an arbiter, with either server as Raft leader. It powers off each node and cuts each
// link in turn, and checks that writes continue and that the primary changes at most once.
func TestArbiter(t *testing.T) {
	const outage = 4 * ttl
	faults := map[string]func(s *scenario, arbiter *machine) (repair func()){
		"primary lost": func(s *scenario, _ *machine) func() {
			s.powerOffFor(s.primary, outage)
			return func() {}
		},
		"standby lost": func(s *scenario, _ *machine) func() {
			s.powerOffFor(s.candidate, outage)
			return func() {}
		},
		"arbiter lost": func(s *scenario, arbiter *machine) func() {
			s.powerOffFor(arbiter, outage)
			return func() {}
		},
		"link between servers cut": func(s *scenario, _ *machine) func() {
			return s.cutBetween(s.primary, s.candidate)
		},
		"primary-arbiter link cut": func(s *scenario, arbiter *machine) func() {
			return s.cutBetween(s.primary, arbiter)
		},
		"primary lost, standby's Raft log behind the arbiter's": func(s *scenario, _ *machine) func() {
			heal := s.cutBetween(s.primary, s.candidate)
			_ = sleep(s.ctx, 300*time.Millisecond)
			s.powerOffFor(s.primary, outage)
			return heal
		},
		"standby-arbiter link cut": func(s *scenario, arbiter *machine) func() {
			return s.cutBetween(s.candidate, arbiter)
		},
	}
	for name, fault := range faults {
		for seed, leader := range []string{"primary", "standby"} {
			t.Run(name+", the "+leader+" leads", func(t *testing.T) {
				runScenario(t, uint64(seed), []int{2}, func(s *scenario) string {
					arbiter, why := s.addArbiter()
					if why != "" {
						return why
					}
					machines := map[string]*machine{"primary": s.primary, "standby": s.candidate}
					if why := s.makeLeader(machines[leader]); why != "" {
						return why
					}
					before, _ := s.w.lease(0)
					repair := fault(s, arbiter)
					_ = sleep(s.ctx, outage-ttl)
					had := s.countAcked()
					_ = sleep(s.ctx, ttl/2)
					if s.countAcked() == had {
						return "no write was acknowledged"
					}
					_ = sleep(s.ctx, ttl/2)
					repair()
					_ = sleep(s.ctx, 3*ttl)
					if n := s.countPrimaryChanges(before); n > 1 {
						return fmt.Sprintf("the primary changed %d times", n)
					}
					if s.w.leader() == arbiter {
						return "the arbiter is still the Raft leader"
					}
					return ""
				})
			})
		}
	}
}

// TestDistantArbiterKeepsPrimary powers off the standby for a long time, so that every Raft commit needs the arbiter.
// It checks that the primary retains its lease although the arbiter has high latency and a slow disk.
func TestDistantArbiterKeepsPrimary(t *testing.T) {
	outage := 3 * time.Minute
	if full.Enabled() {
		outage = time.Hour
	}
	for seed, leader := range []string{"primary", "standby"} {
		t.Run("the "+leader+" leads", func(t *testing.T) {
			runScenario(t, uint64(seed), []int{2}, func(s *scenario) string {
				arbiter, why := s.addArbiter()
				if why != "" {
					return why
				}
				machines := map[string]*machine{"primary": s.primary, "standby": s.candidate}
				if why := s.makeLeader(machines[leader]); why != "" {
					return why
				}
				// The round trip takes 80 ms for the network and 80 ms for the disk.
				for _, m := range []*machine{s.primary, s.candidate} {
					s.w.net.SetDelay(m.host, arbiter.host, 80*time.Millisecond)
					s.w.net.SetDelay(arbiter.host, m.host, 80*time.Millisecond)
				}
				before, _ := s.w.lease(0)
				s.powerOffFor(s.candidate, outage)
				_ = sleep(s.ctx, outage-ttl)
				had := s.countAcked()
				_ = sleep(s.ctx, ttl/2)
				if s.countAcked() == had {
					return "no write was acknowledged"
				}
				if now, _ := s.w.lease(0); now != before {
					return fmt.Sprintf("epoch %s became %s", before, now)
				}
				return ""
			}, func(w *World) {
				w.ttl = fsm.DefaultSettings().TTL // An election with two rounds would outlast the short TTL.
				w.readInterval = outage / 450     // Each read checks all earlier writes, so reads must be few.
			})
		})
	}
}

// addArbiter joins an arbiter and waits until all three nodes are voters.
func (s *scenario) addArbiter() (*machine, string) {
	s.w.mu.Lock()
	m, err := s.w.addMachine(fsm.NoGroup)
	s.w.mu.Unlock()
	if err != nil {
		return nil, err.Error()
	}
	by := s.w.leader().agent.node
	ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
	defer cancel()
	if res, err := by.Submit(ctx, fsm.Join{Node: m.node(), Token: "t"}); err != nil || !res.OK {
		return nil, fmt.Sprintf("join: %s %v", res.Reason, err)
	}
	if err := m.startAgent(nil); err != nil {
		return nil, err.Error()
	}
	isVoter := func(m *machine) bool { return by.Status().Suffrage[m.id] == "voter" }
	for !isVoter(m) || !isVoter(s.candidate) || !isVoter(s.primary) {
		if sleep(ctx, 100*time.Millisecond) != nil {
			return nil, fmt.Sprintf("not all three nodes became voters: %v", by.Status().Suffrage)
		}
	}
	// The leader sees the change first. A new voter shortens its timeouts within a second.
	_ = sleep(ctx, 2*time.Second)
	return m, ""
}

// makeLeader transfers Raft leadership to m.
func (s *scenario) makeLeader(m *machine) string {
	for range 100 {
		if by := s.w.leader(); by == m {
			return ""
		} else if _, err := by.agent.node.TransferLeader(m.id); err != nil {
			s.w.logf("retrying the leadership transfer: %v", err)
		}
		_ = sleep(s.ctx, 500*time.Millisecond)
	}
	return m.name + " did not become the Raft leader"
}

// cutBetween cuts the link between two machines until the returned function is called.
func (s *scenario) cutBetween(a, b *machine) (heal func()) {
	s.w.recordFault("%s and %s cannot reach each other", a.name, b.name)
	both := func(on bool) { s.setMachineLinksCut(a, b, on); s.setMachineLinksCut(b, a, on) }
	both(true)
	return func() { both(false); s.w.logf("REPAIRED %s and %s can reach each other", a.name, b.name) }
}

// countPrimaryChanges returns how often the primary of group 0 has changed since an epoch.
func (s *scenario) countPrimaryChanges(since fsm.Epoch) (n int) {
	grants := s.w.latestGroup().Grants
	for i := 1; i < len(grants); i++ {
		if since.Less(grants[i].Epoch) && grants[i].Holder != grants[i-1].Holder {
			n++
		}
	}
	return n
}
