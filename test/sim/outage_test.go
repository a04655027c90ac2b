package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// TestReportedOutageMatchesClient checks that the outage in the history differs from the outage that a client measures
// by at most one keepalive interval. The simulation's time is virtual, so the machine's speed does not matter.
func TestReportedOutageMatchesClient(t *testing.T) {
	const keepaliveInterval = 500 * time.Millisecond
	loseHost := func(s *scenario) { s.powerCut(s.primary, 20*time.Second) }
	switchOver := func(s *scenario) { _ = s.submit(s.primary, 0, s.operation(fsm.Switchover, true)) }
	for _, x := range []struct {
		name, step   string
		primaryLeads bool
		fault        func(*scenario)
	}{
		{"host lost with the Raft leader", "leader", true, loseHost},
		{"host lost", "silent", false, loseHost},
		{"switchover", "paused", false, switchOver},
		{"PostgreSQL killed", "released", false, func(s *scenario) { s.killPostgres(s.primary) }},
	} {
		t.Run(x.name, func(t *testing.T) {
			runScenario(t, 0, []int{3}, func(s *scenario) string {
				if why := s.assignRoles(); why != "" {
					return why
				}
				if x.primaryLeads {
					if why := s.makeLeader(s.primary); why != "" {
						return why
					}
				}
				_ = sleep(s.ctx, 5*time.Second) // A new Raft leader reports only lower bounds.
				x.fault(s)
				gap := s.measureLongestGap(15 * time.Second)
				changes := view.ChangesOf(s.w.latestState(), 0)
				change := changes[len(changes)-1]
				difference := (gap - time.Duration(change.GapMS)*time.Millisecond).Abs()
				hasStep := slices.ContainsFunc(change.Steps, func(s view.Step) bool { return s.Kind == x.step })
				if !change.Timed || change.AtLeast || !hasStep || difference > keepaliveInterval {
					return fmt.Sprintf("the client measured %s, and the history reports %+v", gap, change)
				}
				return ""
			}, func(w *World) { w.clientTimeout = 100 * time.Millisecond })
		})
	}
}

// TestReportedOutageOutlastsAllNodes cuts the power of the other hosts during a failover, so that no Raft leader sees
// both its beginning and its end.
func TestReportedOutageOutlastsAllNodes(t *testing.T) {
	runScenario(t, 0, []int{3}, func(s *scenario) string {
		if why := s.assignRoles(); why != "" {
			return why
		}
		s.powerCut(s.primary, 35*time.Second)
		for s.ctx.Err() == nil && !s.w.latestGroup().Lease.Revoked {
			_ = sleep(s.ctx, time.Millisecond)
		}
		s.powerCut(s.candidate, 30*time.Second)
		s.powerCut(s.otherStandby(), 30*time.Second)
		gap := s.measureLongestGap(time.Minute)
		changes := view.ChangesOf(s.w.latestState(), 0)
		change := changes[len(changes)-1]
		if (gap-time.Duration(change.GapMS)*time.Millisecond).Abs() > time.Second || change.Cause == "" {
			return fmt.Sprintf("the client measured %s, and the history reports %+v", gap, change)
		}
		return ""
	}, func(w *World) { w.clientTimeout = 100 * time.Millisecond })
}

// measureLongestGap returns the longest time between two acknowledged writes that ends within the given period.
func (s *scenario) measureLongestGap(period time.Duration) (longest time.Duration) {
	for end := time.Now().Add(period); time.Now().Before(end) && sleep(s.ctx, 5*time.Millisecond) == nil; {
		s.w.mu.Lock()
		longest = max(longest, time.Since(s.clients[0].lastAck))
		s.w.mu.Unlock()
	}
	return longest
}
