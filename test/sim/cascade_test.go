package sim

import (
	"fmt"
	"testing"
	"time"
)

// TestCascade checks that a cascading standby falls back to the primary when its upstream is unreachable, and returns
// afterwards. The primary then fails while the standby's agent is suspended. No WAL of the next epoch may reach the
// standby.
func TestCascade(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{5}, (*scenario).failCascadeUpstream, func(w *World) { w.cascade = true })
		})
	}
}

func (s *scenario) failCascadeUpstream() string {
	relay, leaf := s.w.machines[1], s.w.machines[2]
	streams := func(from *machine) bool {
		return s.eventually(time.Minute, func() bool {
			isSync := leaf.agent.node.State().Groups[0].Sync.Has(leaf.id)
			r := leaf.server.proc.receiver
			return r != nil && r.streaming && source(r.conf) == from.id && isSync == (from == s.primary)
		})
	}
	cut := func() func() {
		s.setLinkCut(relay.pgHost, leaf.pgHost, true)
		return func() { s.setLinkCut(relay.pgHost, leaf.pgHost, false) }
	}
	if !streams(relay) {
		return "the cascading standby is not streaming from its upstream"
	}
	for i, fault := range []func() func(){cut, func() func() { return s.disconnect(relay) }} {
		repair := fault()
		fellBack := streams(s.primary)
		repair()
		if !fellBack || !streams(relay) {
			return fmt.Sprintf("fault %d: the standby did not fall back and return (fell back: %t)", i, fellBack)
		}
	}
	epoch, _ := s.w.lease(0)
	defer s.suspendAgent(leaf)()
	defer s.disconnect(s.primary)()
	if s.awaitNextPrimary(0, epoch, time.Minute) == nil {
		return "no failover happened"
	}
	return s.w.awaitClientSuccess(s.clients)
}
