package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func earlyFailoverWithDefaultTTL(w *World) {
	w.earlyFailover = true
	w.ttl = fsm.DefaultSettings().TTL
}

// bootCopyOfPrimary replaces the primary's agent by a copy of its host. One standby does not answer in the election for
// a while, and keeps acknowledging the original's commits.
func (s *scenario) bootCopyOfPrimary() string {
	if why := s.makeLeader(s.otherGroupMachines()[0]); why != "" {
		return why
	}
	_ = sleep(s.ctx, 3*time.Second)
	state := s.w.latestState()
	g := state.Groups[0]
	c := &hostCopy{report: state.Nodes[s.primary.id].Report}
	c.report.Role = fsm.RoleStandby
	s.w.mu.Lock()
	dir := s.primary.server.dir
	c.answer = decide.Recruit{
		Node: s.primary.id, Instance: "copy-1", Timeline: dir.tl, Lineage: g.Epoch, LSN: lsn(len(dir.wal)),
	}
	s.w.mu.Unlock()
	s.w.recordFault("%s: a copy of the host takes its place", s.primary.name)
	defer s.primary.agent.stallApply()() // The original does not learn of the revocation.
	s.primary.impostor.Store(c)
	defer s.primary.impostor.Store(nil)
	_ = sleep(s.ctx, 300*time.Millisecond)
	wake := s.suspendAgent(s.candidate)
	_ = sleep(s.ctx, 6*time.Second)
	wake()
	_ = sleep(s.ctx, 6*time.Second)
	if after := s.w.latestGroup(); after.Epoch == g.Epoch {
		return "no primary was elected before the lease expired"
	}
	return ""
}

// TestRebootOfAllHosts cuts the power of all machines, and checks how long after the election of a Raft leader writes
// resume. The simulation's time is virtual, so the machine's speed does not matter.
func TestRebootOfAllHosts(t *testing.T) {
	const soon = 5 * time.Second
	leaseTTL := fsm.DefaultSettings().TTL
	set := func(key, value string) func(*scenario) string {
		return func(s *scenario) string {
			change := fsm.GroupSet{Group: 0, Values: fsm.SettingValues{key: value}}
			if err := s.w.setGroup(s.ctx, s.primary, change); err != nil {
				return err.Error()
			}
			return ""
		}
	}
	addArbiter := func(s *scenario) string { _, why := s.addArbiter(); return why }
	keepStandbyOff := func(s *scenario) string { s.powerOffFor(s.candidate, 90*time.Second); return "" }
	for _, x := range []struct {
		name         string
		sizes        []int
		prepare      func(*scenario) string
		isStandbyOff bool // A synchronous standby loses power with the others, and returns much later.
		waits        bool // The original of a copied host could commit until its lease ends.
	}{
		{name: "three nodes", sizes: []int{3}},
		{name: "two nodes", sizes: []int{2}},
		{name: "two groups", sizes: []int{3, 2}},
		{name: "an arbiter", sizes: []int{2}, prepare: addArbiter},
		{name: "failsafe mode", sizes: []int{3}, prepare: (*scenario).enableFailsafe},
		{name: "one node", sizes: []int{1}},
		{name: "one asynchronous node", sizes: []int{1}, prepare: set("mode", "off")},
		{name: "a standby was off before", sizes: []int{3}, prepare: keepStandbyOff},
		{name: "a standby stays off", sizes: []int{3}, isStandbyOff: true, waits: true},
		{name: "no synchronous standby", sizes: []int{2}, prepare: keepStandbyOff, waits: true},
		{name: "asynchronous", sizes: []int{3}, prepare: set("mode", "off"), waits: true},
		{name: "early failover is off", sizes: []int{3}, prepare: set("early_failover", "false"), waits: true},
	} {
		t.Run(x.name, func(t *testing.T) {
			runScenario(t, 0, x.sizes, func(s *scenario) string {
				if x.prepare != nil {
					if why := x.prepare(s); why != "" {
						return why
					}
				}
				// A standby that is off may leave the synchronous set only after its walsender has timed out.
				_ = sleep(s.ctx, senderTimeout+10*time.Second)
				if x.isStandbyOff {
					keepStandbyOff(s)
				}
				outage, why := s.rebootAllHosts()
				least, most := time.Duration(0), soon
				if x.waits {
					least, most = leaseTTL-time.Second, leaseTTL+soon
				}
				if why == "" && (outage < least || outage > most) {
					return fmt.Sprintf("writes resumed after %s, want %s to %s", outage, least, most)
				}
				t.Logf("writes resumed after %s", outage)
				return why
			}, earlyFailoverWithDefaultTTL, idleCheckpointer)
		})
	}
}

// idleCheckpointer keeps PostgreSQL's own random delays of up to 3 s out of a measurement of Matriarch's delays.
func idleCheckpointer(w *World) { w.isCheckpointerIdle = true }

// rebootAllHosts returns the time from the first Raft leader after a power cut until every group has acknowledged a
// write. The replay of a newly elected primary does not count.
func (s *scenario) rebootAllHosts() (outage time.Duration, why string) {
	for _, m := range s.w.machines {
		s.powerOffFor(m, 3*time.Second)
	}
	_ = sleep(s.ctx, 2*time.Second)
	leads := func(m *machine) bool { return m.agent != nil && m.agent.leads.Load() }
	if !s.eventually(time.Minute, func() bool { return slices.ContainsFunc(s.w.machines, leads) }) {
		return 0, "no Raft leader was elected"
	}
	elected := time.Now()
	const step = 50 * time.Millisecond
	for outage < time.Minute && sleep(s.ctx, step) == nil {
		state := s.w.latestState()
		isDown := func(id fsm.GroupID) bool { return s.w.group(id).lastAck.Before(elected) }
		isWaiting := func(id fsm.GroupID) bool {
			g := state.Groups[id]
			return isDown(id) && (g.IsOpen() || !s.w.isHolderReplaying(g))
		}
		s.w.mu.Lock()
		isAnyDown := slices.ContainsFunc(state.GroupIDs(), isDown)
		if slices.ContainsFunc(state.GroupIDs(), isWaiting) {
			outage += step
		}
		s.w.mu.Unlock()
		if !isAnyDown {
			return outage, ""
		}
	}
	return 0, "no write was acknowledged"
}
