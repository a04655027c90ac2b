package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
)

// The manual promises that commits succeed again within these times.
const (
	hangLimit     = 10 * time.Second
	lostHostLimit = 5 * time.Second
)

// runTimedScenario runs a schedule on a group of three with the default settings. The Raft leader is the candidate with
// an even seed, and the other standby with an odd one.
func runTimedScenario(t *testing.T, schedule func(*scenario) string) {
	for seed := range uint64(seedCount(2)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{3}, func(s *scenario) string {
				if why := s.assignRoles(); why != "" {
					return why
				}
				if why := s.makeLeader([]*machine{s.candidate, s.otherStandby()}[seed%2]); why != "" {
					return why
				}
				_ = sleep(s.ctx, s.w.randDuration(5*time.Second, 15*time.Second)) // Periodic checks are at any point.
				return schedule(s)
			}, withDefaultTTL, func(w *World) { w.earlyFailover = true })
		})
	}
}

// otherStandby returns the member that is neither the initial primary nor the candidate.
func (s *scenario) otherStandby() *machine {
	members := s.group0()
	return members[slices.IndexFunc(members, func(m *machine) bool { return m != s.primary && m != s.candidate })]
}

// checkOutage starts a client, and checks that it never waits longer than limit for a commit. It watches for longer
// than a lease lasts, because an outage may begin late.
func (s *scenario) checkOutage(limit time.Duration) string {
	ctx, cancel := context.WithTimeout(s.ctx, s.w.ttl+limit)
	defer cancel()
	c := &client{w: s.w, host: "c0", value: 9_000_000, lastAck: time.Now()}
	s.w.background.Go(func() { c.run(ctx, 40*time.Millisecond, true) })
	var longest time.Duration
	for sleep(ctx, 10*time.Millisecond) == nil {
		s.w.mu.Lock()
		longest = max(longest, time.Since(c.lastAck))
		s.w.mu.Unlock()
	}
	s.w.logf("the longest wait for a commit was %s", longest)
	if longest > limit {
		return fmt.Sprintf("a client waited %s for a commit, want at most %s", longest, limit)
	}
	return ""
}

// keepFlushing lets the primary flush WAL until it exits, as sessions do that a fault does not concern.
func (s *scenario) keepFlushing() {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	p := s.primary.server.proc
	s.w.background.Go(func() {
		for sleep(p.sessions, 50*time.Millisecond) == nil {
			s.w.mu.Lock()
			if p.query(p.sessions, p.canFlush) == nil {
				p.writeMarker()
			}
			s.w.mu.Unlock()
		}
	})
}

// checkPrimaryIsNot checks that a machine does not hold the lease.
func (s *scenario) checkPrimaryIsNot(m *machine) string {
	if _, holder := s.w.lease(0); holder == m {
		return m.name + " is still the primary"
	}
	return ""
}

func TestHungVolumeOfBusyPrimaryCostsTenSeconds(t *testing.T) {
	volumes := map[string]volumeSet{"data": dataVolume, "WAL": walVolume, "tablespace": tablespaceVolume}
	for name, volume := range volumes {
		t.Run(name, func(t *testing.T) {
			runTimedScenario(t, func(s *scenario) string {
				s.keepFlushing()
				s.hangVolumes(s.primary, volume)
				defer s.endDiskHang(s.primary)
				return cmp.Or(s.checkOutage(hangLimit), s.checkPrimaryIsNot(s.primary))
			})
		})
	}
}

func TestHungPostmasterOfBusyPrimaryCostsTenSeconds(t *testing.T) {
	runTimedScenario(t, func(s *scenario) string {
		s.keepFlushing()
		s.w.mu.Lock()
		s.w.recordFaultLocked("%s: the postmaster hangs", s.primary.name)
		s.primary.server.proc.isPostmasterHung = true
		s.w.mu.Unlock()
		return cmp.Or(s.checkOutage(hangLimit), s.checkPrimaryIsNot(s.primary))
	})
}

// testPowerLoss begins a change of primary, and cuts the power of each member in turn once isReached accepts the
// group's state. That function also gets the epoch from before the change. The member stays off during the check.
func testPowerLoss(t *testing.T, begin func(*scenario), isReached func(g fsm.Group, before fsm.Epoch) bool) {
	for i, role := range []string{"primary", "candidate", "other standby"} {
		t.Run(role, func(t *testing.T) {
			runTimedScenario(t, func(s *scenario) string {
				victim := []*machine{s.primary, s.candidate, s.otherStandby()}[i]
				before, _ := s.w.lease(0)
				reached := make(chan struct{})
				s.w.mu.Lock()
				s.w.watchers = append(s.w.watchers, func(next *fsm.State) bool {
					if !isReached(next.Groups[0], before) {
						return false
					}
					close(reached)
					return true
				})
				s.w.mu.Unlock()
				s.pending.Go(func() { begin(s) })
				select {
				case <-reached:
				case <-time.After(time.Minute):
					return "the phase was not reached"
				}
				defer s.powerOffUntilRepair(victim)()
				return cmp.Or(s.checkOutage(lostHostLimit), s.checkPrimaryIsNot(victim))
			})
		})
	}
}

func TestPowerLossInSwitchoverCostsFiveSeconds(t *testing.T) {
	switchOver := func(s *scenario) { _ = s.submit(s.primary, 0, s.operation(fsm.Switchover, true)) }
	for _, phase := range []fsm.OperationPhase{fsm.Check, fsm.Pause, fsm.Demote, fsm.Promote, fsm.Resume} {
		t.Run(string(phase), func(t *testing.T) {
			isReached := func(g fsm.Group, _ fsm.Epoch) bool { return g.Op != nil && g.Op.Phase == phase }
			testPowerLoss(t, switchOver, isReached)
		})
	}
}

// TestPowerLossInFailoverCostsFiveSeconds begins with a crash of PostgreSQL, because a group of three has no Raft
// majority after the loss of two hosts.
func TestPowerLossInFailoverCostsFiveSeconds(t *testing.T) {
	crash := func(s *scenario) { s.killPostgres(s.primary) }
	for phase, isReached := range map[string]func(fsm.Group, fsm.Epoch) bool{
		"election": func(g fsm.Group, _ fsm.Epoch) bool { return !g.HasHolder() },
		"granted":  func(g fsm.Group, before fsm.Epoch) bool { return before.Less(g.Epoch) },
		"promoted": func(g fsm.Group, before fsm.Epoch) bool { return before.Less(g.LastPromotion().Epoch) },
		"open":     func(g fsm.Group, before fsm.Epoch) bool { return before.Less(g.Epoch) && g.IsOpen() },
	} {
		t.Run(phase, func(t *testing.T) { testPowerLoss(t, crash, isReached) })
	}
}
