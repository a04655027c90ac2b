package sim

import (
	"fmt"
	"testing"
	"time"

	"matriarch/fsm"
)

// eagerReaders lets a group fail over early while its readers query often, and stay with a server that is slow.
func eagerReaders(w *World) {
	earlyFailoverWithDefaultTTL(w)
	w.readInterval, w.instantPromotion, w.isCheckpointerIdle = 20*time.Millisecond, true, true
}

// cutOffFromNodes cuts or restores the links between a machine and the other machines. Clients still reach it.
func (s *scenario) cutOffFromNodes(m *machine, isCut bool) {
	for _, o := range s.w.machines {
		if o != m {
			s.setMachineLinksCut(m, o, isCut)
			s.setMachineLinksCut(o, m, isCut)
		}
	}
}

// outlastStartOfAgents waits until the check of stale reads applies to every machine.
func (s *scenario) outlastStartOfAgents() { _ = sleep(s.ctx, s.w.ttl) }

// cutPrimaryOffFromNodes lets the group fail over while the reader stays with the former primary.
func (s *scenario) cutPrimaryOffFromNodes() string {
	s.outlastStartOfAgents()
	before := s.w.latestGroup().Epoch
	s.w.recordFault("%s: cut off from the other nodes", s.primary.name)
	s.cutOffFromNodes(s.primary, true)
	_ = sleep(s.ctx, 12*time.Second)
	s.cutOffFromNodes(s.primary, false)
	if s.w.latestGroup().Epoch == before {
		return "the group did not fail over"
	}
	return ""
}

// revokeAndCutOffPrimary revokes the lease of a primary that was in contact a moment ago, as after a report of a fault.
// The primary does not learn of that.
func (s *scenario) revokeAndCutOffPrimary() string {
	s.outlastStartOfAgents()
	s.w.recordFault("%s: cut off from the other nodes, and revoked", s.primary.name)
	s.cutOffFromNodes(s.primary, true)
	defer s.cutOffFromNodes(s.primary, false)
	s.w.net.Cut("c0", s.primary.pgHost) // The writer looks for the next primary at once.
	defer s.w.net.Heal("c0", s.primary.pgHost)
	revoke := fsm.Revoke{Epoch: s.w.latestGroup().Epoch, Early: true}
	if result, err := (control{s.w.leader().agent}).Submit(s.ctx, revoke); err != nil || !result.OK {
		return fmt.Sprint("could not revoke the lease: ", err, result.Reason)
	}
	_ = sleep(s.ctx, 12*time.Second)
	return ""
}

// TestPrimaryThatLeadsRaftServesNoStaleRead covers the read lease that a Raft leader grants to itself.
func TestPrimaryThatLeadsRaftServesNoStaleRead(t *testing.T) {
	runScenario(t, 0, []int{3}, func(s *scenario) string {
		s.outlastStartOfAgents()
		if why := s.makeLeader(s.primary); why != "" {
			return why
		}
		s.cutOffFromNodes(s.primary, true)
		_ = sleep(s.ctx, 12*time.Second)
		s.cutOffFromNodes(s.primary, false)
		if s.w.latestGroup().Lease.Holder == s.primary.id {
			return "the group did not fail over"
		}
		return ""
	}, eagerReaders)
}

// TestPrimaryIsSuspendedOnlyWithoutContact checks which faults suspend a primary, and that none of them replaces it.
func TestPrimaryIsSuspendedOnlyWithoutContact(t *testing.T) {
	cutAllLinks := func(length time.Duration) func(*scenario) {
		return func(s *scenario) {
			for _, m := range s.w.machines {
				s.cutOffFromNodes(m, true)
			}
			_ = sleep(s.ctx, length)
			s.w.net.HealAll()
		}
	}
	restartAgents := func(s *scenario, length time.Duration, machines ...*machine) {
		for _, m := range machines {
			m.agent.kill()
		}
		_ = sleep(s.ctx, length)
		for _, m := range machines {
			s.restart(m)
		}
	}
	for name, x := range map[string]struct {
		fault       func(*scenario)
		suspensions int
	}{
		"all links are down for 2 s":   {fault: cutAllLinks(2 * time.Second)},
		"all links are down for 6 s":   {fault: cutAllLinks(6 * time.Second), suspensions: 1},
		"the primary's agent restarts": {fault: func(s *scenario) { restartAgents(s, 5*time.Second, s.primary) }},
		"the Raft leader restarts":     {fault: func(s *scenario) { restartAgents(s, 5*time.Second, s.w.leader()) }},
		"all agents restart":           {fault: func(s *scenario) { restartAgents(s, time.Second, s.w.machines...) }},
		"the Raft logs of all nodes hang": {fault: func(s *scenario) {
			for _, m := range s.w.machines {
				m.agent.diskGate.shut()
				defer m.agent.diskGate.open()
			}
			_ = sleep(s.ctx, 10*time.Second)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, 0, []int{3}, func(s *scenario) string {
				before := s.w.latestGroup().Epoch
				x.fault(s)
				_ = sleep(s.ctx, 25*time.Second)
				after := s.w.latestGroup().Epoch
				s.w.mu.Lock()
				defer s.w.mu.Unlock()
				if got := s.w.group(0).suspensions; got != x.suspensions || after != before {
					return fmt.Sprintf("%d suspensions, and epoch %s after %s", got, after, before)
				}
				return ""
			}, eagerReaders)
		})
	}
}
