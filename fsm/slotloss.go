package fsm

import "slices"

// FailoverSlotsVersion is the first server_version_num with failover slots. From this version on, standbys synchronize
// logical slots, and synchronized_standby_slots holds logical walsenders back until the standbys have the WAL.
const FailoverSlotsVersion = 170000

// SlotFork records that a promotion may have discarded WAL which the consumer of a logical slot had already received.
// If the consumer resumes from a position beyond LSN, it skips every commit of the new timeline before that position,
// and PostgreSQL reports no error (design/servers.md#logical-slots).
type SlotFork struct {
	// Epoch is the epoch of the newest such promotion.
	Epoch Epoch `json:"epoch"`
	// LSN is the lowest position at which the group's history has forked since the slot was last safe. It is 0 if
	// the fork is unknown, because a running server was adopted.
	LSN LSN `json:"lsn"`
	// Lost means that a primary did not have the slot. It stays set if the consumer creates the slot again.
	Lost bool `json:"lost,omitempty"`
}

// SlotClearUnsafe is the command that clears the warning that a logical slot's consumer may have skipped changes after
// a failover. The primary proposes it when an operator has reset the slot and the old slot is dropped. An operator can
// also propose it, after checking that the consumer had not read beyond the point at which the new timeline forked.
type SlotClearUnsafe struct {
	Group GroupID `json:"group"`
	Name  string  `json:"name"`
	// Epoch must equal SlotFork.Epoch, so that the command cannot clear the warning about a later failover.
	Epoch Epoch `json:"epoch"`
}

// Kind implements Command.
func (SlotClearUnsafe) Kind() string { return "slot_safe" }

func (c SlotClearUnsafe) apply(e transition) Result {
	for _, s := range e.Groups[c.Group].ListSlots() {
		if s.Name == c.Name && s.IsUnsafe() && s.Unsafe.Epoch != c.Epoch {
			return refuse("slot %s was reported as unsafe again after another failover (lease epoch %s);"+
				"\nHINT: see 'matriarch slots list'", c.Name, s.Unsafe.Epoch)
		}
	}
	return changeSlot(e, c.Group, c.Name, func(s *Slot) {
		if s.Unsafe != nil {
			s.Unsafe = nil
			e.record(e.Groups[c.Group], Event{Kind: EventSlotSafe, Subject: s.Name})
		}
	})
}

// IsUnsafe reports whether the slot's consumer may have missed changes, because a promotion has lost the slot, or
// may have discarded WAL that the consumer had received.
func (s Slot) IsUnsafe() bool { return s.Unsafe != nil && !s.Dropped }

// WasLost reports whether the slot has been missing on a primary, and no operator has acted on that yet.
func (s Slot) WasLost() bool { return s.IsUnsafe() && s.Unsafe.Lost }

// AwaitsReplacement reports whether the primary still has to drop and re-create a logical slot. That is so if the
// slot's consumer may have skipped changes after a failover, and an operator has then reset the slot.
func (s Slot) AwaitsReplacement() bool { return s.IsUnsafe() && !s.Created }

// markUnsafeSlots sets Slot.Unsafe on the group's logical slots if the newest promotion has lost them, or may have
// discarded WAL that a consumer has received. The argument missing names the slots that the new primary does not have.
func markUnsafeSlots(e transition, g *Group, missing []string) {
	promotion, _ := g.LastGrant()
	earlier := *g
	earlier.Grants = g.Grants[:len(g.Grants)-1]
	previous := earlier.LastPromotion()
	// Before SlotCopiesProtocol, an earlier primary may still have an outdated slot of the same name.
	if previous.Holder != promotion.Holder && e.Cluster.ActiveProtocol < SlotCopiesProtocol {
		missing = slices.Concat(missing, g.ListUnprotectedSlots(g.OtherSlots))
	}
	for _, slots := range []*[]Slot{&g.Slots, &g.OtherSlots} {
		*slots = slices.Clone(*slots)
		for i, s := range *slots {
			isMissing := slices.Contains(missing, s.Name)
			if s.Type != Logical || s.Dropped || !s.Created || !isMissing && keepsDecodedWAL(e, *g, previous, s) {
				continue
			}
			fork := SlotFork{Epoch: promotion.Epoch, LSN: promotion.Fork, Lost: isMissing || s.WasLost()}
			if s.Unsafe != nil {
				fork.LSN = min(fork.LSN, s.Unsafe.LSN)
			}
			(*slots)[i].Unsafe = &fork
			event := Event{Kind: EventSlotUnsafe, Subject: s.Name, LSN: promotion.Fork}
			if fork.Lost {
				event.Kind = EventSlotLost
			}
			e.record(*g, event)
		}
	}
}

// keepsDecodedWAL reports whether the newest primary certainly has all WAL that the previous primary may have sent to
// the slot's consumer.
func keepsDecodedWAL(e transition, g Group, previous Grant, slot Slot) bool {
	promotion, _ := g.LastGrant()
	continuesPrevious := promotion.Parent == previous.Timeline
	switch {
	case continuesPrevious && g.Shutdown.isContainedOnSameTimeline(promotion.Parent, previous.Epoch, promotion.Fork):
		return true // The new primary has replayed the shutdown checkpoint of the previous primary.
	case promotion.AcceptedLoss || g.Sync.Unknown:
		return false
	case continuesPrevious && promotion.Holder == previous.Holder:
		return true // A walsender sends only WAL that is flushed, so crash recovery has replayed all of it.
	}
	// synchronized_standby_slots lets the consumers of failover slots read only WAL that the synchronous standbys have.
	// The election preserves that WAL, as it preserves acknowledged commits. Protocol 1 does not record the flag.
	hasFlag := slot.Failover || e.Cluster.ActiveProtocol == 1
	return hasFlag && g.Mode != Off && e.Nodes[promotion.Holder].Report.PGVersion >= FailoverSlotsVersion
}
