package fsm

import "slices"

func init() { register(sanitizeText, SlotClearUnsafe{}) }

// FailoverSlotsVersion is the first server_version_num whose primaries hold logical walsenders back until the
// synchronous standbys have the WAL (synchronized_standby_slots), and whose standbys synchronize logical slots.
const FailoverSlotsVersion = 170000

// SlotFork records that a promotion may have discarded WAL which the consumer of a logical slot had already received.
// A consumer that asks to continue from a position beyond LSN skips every commit of the new timeline before that
// position, and PostgreSQL reports no error. See decision 86.
type SlotFork struct {
	// Epoch is the epoch of the newest such promotion.
	Epoch Epoch `json:"epoch"`
	// LSN is the lowest position at which the group's history has forked since the slot was last safe. It is 0 if
	// the fork is unknown, because a running server was adopted.
	LSN LSN `json:"lsn"`
}

// SlotClearUnsafe clears Slot.Unsafe. The primary proposes it after it has dropped the slot for a reset. An operator
// proposes it after checking that the consumer was not ahead of the fork.
type SlotClearUnsafe struct {
	Group GroupID `json:"group"`
	Name  string  `json:"name"`
	// Epoch must equal SlotFork.Epoch, so that the command cannot clear the report of a later failover.
	Epoch Epoch `json:"epoch"`
}

// Kind implements Command.
func (SlotClearUnsafe) Kind() string { return "slot_safe" }

// IsUnsafe reports whether the consumer of a permanent slot may have skipped changes.
func (s Slot) IsUnsafe() bool { return s.Unsafe != nil && !s.Dropped }

// AwaitsReplacement reports whether an operator has reset an unsafe slot that the primary has not dropped yet.
func (s Slot) AwaitsReplacement() bool { return s.IsUnsafe() && !s.Made }

func (c SlotClearUnsafe) apply(e transition) Result {
	for _, s := range e.Groups[c.Group].Slots {
		if s.Name == c.Name && s.IsUnsafe() && s.Unsafe.Epoch != c.Epoch {
			return refuse("slot %s became unsafe again in epoch %s: see 'matriarch slots list'", c.Name, s.Unsafe.Epoch)
		}
	}
	return e.slotChange(c.Group, c.Name, func(s *Slot) bool {
		if s.Unsafe == nil {
			return false
		}
		s.Unsafe = nil
		e.record(e.Groups[c.Group], Event{Kind: EventSlotSafe, Subject: s.Name})
		return true
	})
}

// markUnsafeSlots marks the group's logical slots if the promotion that was just recorded in the newest grant may
// have discarded WAL that a consumer has seen.
func (e transition) markUnsafeSlots(g *Group) {
	if !g.HasLogicalSlots() || e.keepsDecodedWAL(*g) {
		return
	}
	promotion, _ := g.LastGrant()
	g.Slots = slices.Clone(g.Slots)
	for i, s := range g.Slots {
		if s.Type != Logical || s.Dropped || !s.Made {
			continue
		}
		fork := SlotFork{Epoch: promotion.Epoch, LSN: promotion.Fork}
		if s.Unsafe != nil {
			fork.LSN = min(fork.LSN, s.Unsafe.LSN)
		}
		g.Slots[i].Unsafe = &fork
		e.record(*g, Event{Kind: EventSlotUnsafe, Subject: s.Name, LSN: promotion.Fork})
	}
}

// keepsDecodedWAL reports whether the timeline of the newest grant is known to contain all WAL that the previous
// primary can have sent to a logical consumer.
func (e transition) keepsDecodedWAL(g Group) bool {
	promotion, _ := g.LastGrant()
	earlier := g
	earlier.Grants = g.Grants[:len(g.Grants)-1]
	previous, _ := earlier.Recorded().LastGrant()
	continuesPrevious := promotion.Parent == previous.Timeline
	switch {
	case continuesPrevious && g.Ended.is(promotion.Parent, previous.Epoch, promotion.Fork):
		return true // The new primary has replayed the shutdown checkpoint of the previous primary.
	case promotion.AcceptedLoss || g.Sync.Unknown:
		return false
	case continuesPrevious && promotion.Holder == previous.Holder:
		return true // A walsender sends only WAL that is flushed, so crash recovery has replayed all of it.
	}
	// The election that protects acknowledged commits also protects what synchronized_standby_slots has let through.
	return g.Mode != Off && e.Nodes[promotion.Holder].Report.PGVersion >= FailoverSlotsVersion
}
