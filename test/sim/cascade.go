package sim

import (
	"cmp"
	"maps"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// source is the server that a walreceiver connects to.
func source(c decide.Conf) fsm.NodeID { return cmp.Or(c.Via, c.Upstream) }

func relaySlots(r agent.Topology) map[fsm.NodeID]fsm.Epoch {
	want := map[fsm.NodeID]fsm.Epoch{}
	for _, id := range r.Downstream() {
		want[id] = r.Group.Epoch
	}
	return want
}

// endRelaying drops the slots of cascading standbys that follow another epoch, and terminates their walsenders. The
// mutex is held.
func (p *proc) endRelaying(keep fsm.Epoch) {
	if keep.IsZero() {
		return
	}
	maps.DeleteFunc(p.s.dir.relays, func(_ fsm.NodeID, e fsm.Epoch) bool { return e != keep })
	for s := range p.senders {
		if s.relayed && s.epoch != keep {
			s.cancel()
		}
	}
}

// replicateFrom returns a machine's replicatefrom tag. The first three machines form a ring, so that the two standbys
// form a chain regardless of which machine is the primary.
func (w *World) replicateFrom(name string) string {
	if !w.cascade {
		return ""
	}
	return map[string]string{"n1": "n3", "n2": "n1", "n3": "n2"}[name]
}
