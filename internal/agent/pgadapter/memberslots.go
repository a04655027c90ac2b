package pgadapter

import (
	"context"
	"errors"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
)

// EnsureMemberSlots creates and drops physical replication slots on the local server. A primary, or a standby that
// holds the lease and is about to be promoted, gets one slot for each member that streams. Any other standby gets slots
// only for the cascading standbys that stream from it.
func (m *SlotManager) EnsureMemberSlots(ctx context.Context, t agent.Topology) error {
	names := memberSlots(t)
	if t.Group.Lease.Holder != t.Self && m.pg.Monitor.Observe(ctx).InRecovery {
		names = relaySlots(t)
	}
	_, err := m.pg.Slots.EnsureMembers(ctx, names)
	return err
}

// memberSlots returns the names of the slots that a primary keeps for the members that stream, or may soon stream.
func memberSlots(t agent.Topology) (names []string) {
	for _, n := range t.Members {
		if n.ID != t.Self && !slices.Contains(t.Absent, n.ID) && !t.Group.IsArchiveOnly(n.ID, n.Tags) {
			names = append(names, pgformat.SlotName(n))
		}
	}
	return names
}

// relaySlots returns the names of the slots that this standby keeps for cascading standbys, whose replicatefrom tag
// names this node.
func relaySlots(t agent.Topology) (names []string) {
	for _, id := range t.Downstream() {
		names = append(names, pgformat.RelaySlotName(t.ResolveNode(id), t.Group.Epoch))
	}
	return names
}

// memberSlotsDiffer reports whether the physical slots for the group's members need a change. That is the case if a
// wanted slot is missing or invalidated, or if an unwanted slot exists and is inactive.
func memberSlotsDiffer(wanted []string, o pgmanager.Observation) bool {
	isUsable := map[string]bool{}
	for _, s := range o.Slots {
		if s.Name == pgformat.SlotPrefix || !strings.HasPrefix(s.Name, pgformat.SlotPrefix) || s.Type != "physical" {
			continue
		}
		if !s.Active && !slices.Contains(wanted, s.Name) {
			return true
		}
		isUsable[s.Name] = s.WALStatus != "lost"
	}
	return slices.ContainsFunc(wanted, func(name string) bool { return !isUsable[name] })
}

// advanceIdleSlots advances the unused slots of cascading standbys. A cascading standby has one slot on the primary and
// one on its upstream standby, so that it can switch at any time. It uses only one of the two, and the other would
// retain WAL.
func (m *SlotManager) advanceIdleSlots(ctx context.Context, t agent.Topology, o pgmanager.Observation) (err error) {
	for _, n := range t.Members {
		if n.Tags.ReplicateFrom == "" || !n.Report.StreamsIn(t.Group.Epoch) {
			continue
		}
		name, to := pgformat.SlotName(n), n.Report.Receive
		if o.InRecovery {
			name, to = pgformat.RelaySlotName(n, t.Group.Epoch), min(to, o.ReplayLSN)
		}
		if slices.ContainsFunc(o.Slots, func(s pgmanager.Slot) bool {
			return s.Name == name && !s.Active && s.RestartLSN != 0 && s.RestartLSN < to
		}) {
			err = errors.Join(err, m.pg.Slots.Advance(ctx, fsm.Slot{Name: name, Type: fsm.Physical}, to))
		}
	}
	return err
}
