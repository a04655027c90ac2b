package pgadapter

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
)

// EnsureMemberSlots creates and drops physical replication slots on the local server. A primary, or a standby that
// holds the lease and is about to be promoted, gets one slot for each member that streams. Any other standby gets slots
// only for the cascading standbys that stream from it. Both get the retention slot.
func (m *SlotManager) EnsureMemberSlots(ctx context.Context, t agent.Topology) error {
	names := memberSlots(t)
	if t.Group.Lease.Holder != t.Self && m.pg.Monitor.Observe(ctx).InRecovery {
		names = relaySlots(t)
	}
	_, err := m.pg.Slots.EnsureMembers(ctx, withRetentionSlot(t, names))
	return err
}

// memberSlots returns the names of the slots that a primary keeps for the members that stream, or may soon stream.
func memberSlots(t agent.Topology) (names []string) {
	for _, n := range t.Members {
		if needsSlot(t, n) {
			names = append(names, pgformat.SlotName(n))
		}
	}
	return names
}

// needsSlot reports whether this server, as a primary, retains WAL for the member n.
func needsSlot(t agent.Topology, n fsm.Node) bool {
	return n.ID != t.Self && !slices.Contains(t.Absent, n.ID) && !t.Group.IsArchiveOnly(n.ID, n.Tags) && !n.Tags.NoSlot
}

// withRetentionSlot returns the names with that of the retention slot, if the group needs that slot.
func withRetentionSlot(t agent.Topology, names []string) []string {
	if fsm.NeedsRetentionSlot(len(t.Members)) {
		return append(names, pgformat.RetentionSlot)
	}
	return names
}

// retentionTracker records since when each standby has held back the retention slot without streaming.
type retentionTracker struct{ waitingSince map[fsm.NodeID]time.Time }

// findOldestNeededLSN returns the position from which the other standbys need WAL, but at most localLSN. It returns 0
// while one of them is not streaming from the current primary, because its position may be on another timeline. Such a
// standby counts only for member_slots_ttl, even if its agent is running, so that it cannot fill every member's disk.
func (r *retentionTracker) findOldestNeededLSN(t agent.Topology, localLSN fsm.LSN, now time.Time) fsm.LSN {
	oldest := localLSN
	waitingSince := map[fsm.NodeID]time.Time{}
	for _, n := range t.Members {
		switch {
		case !needsSlot(t, n) || n.ID == t.Group.Lease.Holder:
		case n.Report.State == fsm.StateCloning: // A clone starts again after a change of primary.
		case n.Report.StreamsIn(t.Group.Epoch):
			oldest = min(oldest, n.Report.Receive)
		default:
			waitingSince[n.ID] = cmp.Or(r.waitingSince[n.ID], now)
			if t.SlotsTTL == 0 || now.Sub(waitingSince[n.ID]) < t.SlotsTTL {
				oldest = 0
			}
		}
	}
	r.waitingSince = waitingSince
	return oldest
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

// advanceIdleSlots advances the retention slot, and the unused slots of cascading standbys. A cascading standby has one
// slot on the primary and one on its upstream standby, so that it can switch at any time. It uses only one of the two,
// and the other would retain WAL.
func (m *SlotManager) advanceIdleSlots(ctx context.Context, t agent.Topology, o pgmanager.Observation) (err error) {
	localLSN := o.CurrentLSN
	if o.InRecovery {
		localLSN = o.ReplayLSN
	}
	targets := map[string]fsm.LSN{pgformat.RetentionSlot: m.retention.findOldestNeededLSN(t, localLSN, time.Now())}
	for _, n := range t.Members {
		if n.Tags.ReplicateFrom == "" || !n.Report.StreamsIn(t.Group.Epoch) {
			continue
		}
		name := pgformat.SlotName(n)
		if o.InRecovery {
			name = pgformat.RelaySlotName(n, t.Group.Epoch)
		}
		targets[name] = min(n.Report.Receive, localLSN)
	}
	for _, s := range o.Slots {
		if to := targets[s.Name]; !s.Active && s.RestartLSN != 0 && s.RestartLSN < to {
			err = errors.Join(err, m.pg.Slots.Advance(ctx, fsm.Slot{Name: s.Name, Type: fsm.Physical}, to))
		}
	}
	return err
}
