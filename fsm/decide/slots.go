package decide

import (
	"slices"
	"strings"

	"matriarch/fsm"
)

// ObservedSlot is a replication slot as one server has it.
type ObservedSlot struct {
	Name        string       `json:"name"`
	Type        fsm.SlotType `json:"type"`
	Database    string       `json:"database,omitempty"`
	Plugin      string       `json:"plugin,omitempty"`
	Active      bool         `json:"active"`
	Temporary   bool         `json:"temporary,omitempty"`
	Failover    bool         `json:"failover,omitempty"` // from PostgreSQL 17: standbys copy it
	Synced      bool         `json:"synced,omitempty"`   // from PostgreSQL 17: such a copy
	WALStatus   string       `json:"wal_status,omitempty"`
	Restart     fsm.LSN      `json:"restart"`             // the log is kept from here on
	Confirmed   fsm.LSN      `json:"confirmed,omitempty"` // of a logical one
	CatalogXmin uint32       `json:"catalog_xmin,omitempty"`
	Retained    int64        `json:"retained"` // bytes of log that it keeps
}

// Lost reports whether the log that the slot needs is gone.
func (s ObservedSlot) Lost() bool { return s.WALStatus == "lost" }

// SlotView holds everything that the plan for a server's permanent slots depends on.
type SlotView struct {
	Primary       bool
	Version       int               // as server_version_num
	Wanted        []fsm.Slot        // of the group, those not wanted any more included
	Here          []ObservedSlot    // on this server
	There         []ObservedSlot    // on the primary, of a standby
	Databases     []string          // on the primary; nil: not known
	Replayed      fsm.LSN           // of a standby
	OldestWAL     fsm.LSN           // start of a standby's contiguous WAL
	Feedback      bool              // the primary keeps catalog rows for this standby
	Bounds        map[string]uint32 // where the primary's slot kept rows from when it was first seen to do that
	Ready         []string          // copies known to be whole
	LostOnPrimary []string          // logical slots that the primary of this standby has lost
}

// SlotAction is what is done about one slot.
type SlotAction string

// What is done about slots.
const (
	SlotCreate      SlotAction = "create"
	SlotDrop        SlotAction = "drop"
	SlotAdvance     SlotAction = "advance" // a standby's, to To
	SlotCopy        SlotAction = "copy"    // the primary's, which takes a restart
	SlotMade        SlotAction = "made"    // record that it is there
	SlotClearUnsafe SlotAction = "safe"    // record that the unsafe slot is gone
	SlotReady       SlotAction = "ready"   // the copy is whole
	SlotTell        SlotAction = "tell"    // nothing but to say so
)

// SlotStep is one step of the plan.
type SlotStep struct {
	Do        SlotAction
	Rule      string
	Slot      fsm.Slot
	To        fsm.LSN
	Reason    string
	Condition fsm.ConditionCode // what SlotTell reports
}

// slotCase is one wanted slot and what is there of it.
type slotCase struct {
	SlotView
	Slot  fsm.Slot
	Here  *ObservedSlot
	There *ObservedSlot
}

// slotRule is one row of the table.
type slotRule struct {
	ID        string
	When      func(c slotCase) bool
	Do        SlotAction
	Why       string            // for the log
	Condition fsm.ConditionCode // what SlotTell reports
}

// slotRules is ordered: what must go, the primary, the standby.
var slotRules = []slotRule{
	{"S100", func(c slotCase) bool { return c.Slot.Dropped && c.Here != nil && !c.Here.Active && !c.Here.Synced },
		SlotDrop, "it is no longer permanent", ""},
	{"S110", func(c slotCase) bool { return c.Slot.Dropped }, "", "", ""},
	{"S120", func(c slotCase) bool { return c.Here != nil && !c.Here.is(c.Slot) }, SlotTell, "", fsm.SlotNameTaken},

	{
		"S180", func(c slotCase) bool { return c.mustReplaceUnsafeSlot() && c.Here == nil },
		SlotClearUnsafe, "the unsafe slot is dropped", "",
	},
	{
		"S185", func(c slotCase) bool { return c.mustReplaceUnsafeSlot() && c.Here.Active },
		SlotTell, "", fsm.SlotResetBlocked,
	},
	{"S190", slotCase.mustReplaceUnsafeSlot, SlotDrop, "it is unsafe, and an operator has reset it", ""},
	{
		"S210", func(c slotCase) bool { return c.Primary && c.Here == nil && c.logical() && !c.hasDatabase() },
		SlotTell, "", fsm.SlotDatabaseMissing,
	},
	{
		"S200", func(c slotCase) bool { return c.Primary && c.Here == nil && c.logical() && c.Slot.Made },
		SlotTell, "", fsm.SlotMissing,
	},
	{"S220", func(c slotCase) bool { return c.Primary && c.Here == nil }, SlotCreate, "a permanent slot is missing",
		""},
	{"S230", func(c slotCase) bool { return c.Primary && c.Here.Lost() && c.logical() && c.Slot.Made }, SlotTell, "",
		fsm.SlotLost},
	{"S240", func(c slotCase) bool { return c.Primary && c.Here.Lost() && !c.Here.Active }, SlotDrop,
		"the WAL that it needs is gone: it is made again", ""},
	{"S245", func(c slotCase) bool { return c.Primary && c.Here.begun() }, SlotTell, "", fsm.SlotCreationWaits},
	{"S250", func(c slotCase) bool { return c.Primary && !c.Slot.Made }, SlotMade, "it is there", ""},
	{"S260", func(c slotCase) bool { return c.Primary && c.synced() && !c.Here.Failover }, SlotTell, "",
		fsm.SlotWithoutFailover},
	{"S290", func(c slotCase) bool { return c.Primary }, "", "", ""},

	{"S300", func(c slotCase) bool { return c.There == nil || c.There.Lost() || !c.There.is(c.Slot) }, "", "", ""},
	{"S310", func(c slotCase) bool { return c.synced() && c.Here != nil && !c.Here.Synced && !c.Here.Active }, SlotDrop,
		"it is left from this node's time as primary, and blocks the copy of the new primary's slot", ""},
	{"S320", slotCase.synced, "", "", ""},
	{"S330", func(c slotCase) bool { return c.Here != nil && c.Here.Lost() && !c.Here.Active }, SlotDrop,
		"the WAL that it needs is gone here: another copy follows", ""},
	{
		"S335", slotCase.copyIsAhead,
		SlotDrop, "the copy is ahead of the primary's slot and would skip changes: another copy follows", "",
	},
	{
		"S337", func(c slotCase) bool { return c.Here != nil && !c.Here.Active && c.isMissingWALOf(*c.Here) },
		SlotDrop, "this standby does not have the WAL that the copy needs: another copy follows", "",
	},
	// A copy is useless until the consumer has moved on to WAL that this standby has.
	{"S338", func(c slotCase) bool { return c.Here == nil && c.isMissingWALOf(*c.There) }, "", "", ""},
	{"S340", func(c slotCase) bool { return c.Here == nil && !c.logical() }, SlotCreate, "the primary has it", ""},
	{"S350", func(c slotCase) bool { return c.Here == nil }, SlotCopy, "the primary has it", ""},
	{"S360", slotCase.whole, SlotReady, "its catalog rows are kept", ""},
	{"S370", func(c slotCase) bool { return !c.Here.Active && c.target() > c.Here.at() }, SlotAdvance,
		"the primary's slot has advanced", ""},
}

// PlanSlots says what to do about a server's permanent slots, by the first rule that holds for each.
func PlanSlots(v SlotView) []SlotStep {
	var out []SlotStep
	for _, w := range v.Wanted {
		c := slotCase{SlotView: v, Slot: w, Here: slotNamed(v.Here, w.Name), There: slotNamed(v.There, w.Name)}
		for _, r := range slotRules {
			if !r.When(c) {
				continue
			}
			if r.Do != "" {
				out = append(out, SlotStep{Do: r.Do, Rule: r.ID, Slot: w, To: c.target(), Reason: r.Why,
					Condition: r.Condition})
			}
			break
		}
	}
	return append(out, v.orphanedSlots()...)
}

// orphanedSlots returns the failover slots that a former primary still owns. They block the copying of slots.
func (v SlotView) orphanedSlots() (out []SlotStep) {
	for _, s := range v.Here {
		named := slices.ContainsFunc(v.Wanted, func(w fsm.Slot) bool { return w.Name == s.Name })
		if !v.Primary && s.Failover && !s.Synced && !s.Active && !named && slotNamed(v.There, s.Name) != nil {
			out = append(out, SlotStep{Do: SlotDrop, Rule: "S400", Slot: fsm.Slot{Name: s.Name, Type: s.Type},
				Reason: "a failover slot left from this node's time as primary, " +
					"which blocks the copy of the new primary's slot"})
		}
	}
	return out
}

func slotNamed(all []ObservedSlot, name string) *ObservedSlot {
	for i := range all {
		if all[i].Name == name {
			return &all[i]
		}
	}
	return nil
}

func (c slotCase) logical() bool { return c.Slot.Type == fsm.Logical }

// synced reports whether PostgreSQL itself copies the slot to the standbys.
func (c slotCase) synced() bool { return c.logical() && c.Version >= fsm.FailoverSlotsVersion }

// mustReplaceUnsafeSlot reports whether this primary has to replace an unsafe slot that an operator has reset.
func (c slotCase) mustReplaceUnsafeSlot() bool { return c.Primary && c.Slot.AwaitsReplacement() }

// copyIsAhead reports whether a standby's copy has a position that neither the primary's slot nor replay has reached.
// Such a position stems from a timeline that the group has left.
func (c slotCase) copyIsAhead() bool {
	return c.Here != nil && c.logical() && !c.Here.Active && c.Here.Confirmed > max(c.There.Confirmed, c.Replayed)
}

// isMissingWALOf reports whether decoding from a logical slot would start before this standby's WAL, as after a clone.
// PostgreSQL shows such a slot as reserved, and fails only when it reads the WAL.
func (c slotCase) isMissingWALOf(s ObservedSlot) bool {
	return c.logical() && s.Restart != 0 && s.Restart < c.OldestWAL
}

func (c slotCase) hasDatabase() bool {
	return c.Databases == nil || slices.Contains(c.Databases, c.Slot.Database)
}

// is reports whether the slot is what is wanted.
func (s ObservedSlot) is(w fsm.Slot) bool {
	return s.Type == w.Type && !s.Temporary && s.Database == w.Database && s.Plugin == w.Plugin
}

// begun reports whether PostgreSQL is about to make the slot. If that is broken off, there is none.
func (s ObservedSlot) begun() bool { return s.Type == fsm.Logical && s.Confirmed == 0 && !s.Lost() }

// at is where the slot stands.
func (s ObservedSlot) at() fsm.LSN {
	if s.Type == fsm.Logical {
		return s.Confirmed
	}
	return s.Restart
}

// target is where a standby's slot may be moved: not beyond the primary's, nor beyond what is replayed.
func (c slotCase) target() fsm.LSN {
	if c.Primary || c.There == nil {
		return 0
	}
	return min(c.There.at(), c.Replayed)
}

// whole reports whether a copy has just become usable after a promotion: the primary keeps the catalog rows that this
// standby needs, and kept those behind the copy until it did.
func (c slotCase) whole() bool {
	bound, known := c.Bounds[c.Slot.Name]
	return c.logical() && c.Feedback && known && !slices.Contains(c.Ready, c.Slot.Name) &&
		int32(c.Here.CatalogXmin-bound) >= 0 //nolint:gosec // Transaction ids wrap around.
}

// UnusableSlotCopies lists the copies that a server which becomes primary must not keep: what they need may be gone.
func UnusableSlotCopies(v SlotView) (out []fsm.Slot) {
	for _, w := range v.Wanted {
		if s := slotNamed(v.Here, w.Name); s != nil && w.Type == fsm.Logical && !w.Dropped &&
			v.Version < fsm.FailoverSlotsVersion && !slices.Contains(v.Ready, w.Name) {
			out = append(out, w)
		}
	}
	return out
}

// LastServedGrant returns the newest grant with a recorded promotion that a node has held or followed, according to
// the node's lineage. If the node held that grant itself, its slots are the originals and not copies.
func LastServedGrant(g fsm.Group, lineage map[fsm.Timeline]fsm.Epoch) fsm.Grant {
	for _, grant := range slices.Backward(g.Grants) {
		if grant.Timeline != 0 && (Local{Lineage: lineage}).LineageOf(grant.Timeline) == grant.Epoch {
			return grant
		}
	}
	return fsm.Grant{}
}

// GoneSlots lists the logical slots that were created once and that the primary of a standby no longer has.
func GoneSlots(v SlotView) (names []string) {
	for _, w := range v.Wanted {
		if s := slotNamed(v.There, w.Name); w.Type == fsm.Logical && w.Made && (s == nil || s.Lost()) {
			names = append(names, w.Name)
		}
	}
	return names
}

// CheckSlotCopies returns a condition that names the group's logical slots of which a standby has no complete copy
// yet. Its promotion would lose these slots.
func CheckSlotCopies(v SlotView) fsm.Condition {
	var out []string
	for _, w := range v.Wanted {
		s := slotNamed(v.Here, w.Name)
		whole := s != nil && !s.Temporary && !s.Lost() &&
			(s.Synced || v.Version < fsm.FailoverSlotsVersion && slices.Contains(v.Ready, w.Name))
		if w.Type == fsm.Logical && w.Made && !w.Dropped && !whole && !slices.Contains(v.LostOnPrimary, w.Name) {
			out = append(out, w.Name)
		}
	}
	if len(out) == 0 {
		return fsm.Condition{}
	}
	return fsm.SlotCopiesMissing.With(strings.Join(out, ", "))
}

// CheckPrimarySlots returns the conditions of a primary's slots. The names of the members' slots have the given prefix.
func CheckPrimarySlots(v SlotView, memberPrefix string) (found fsm.Conditions) {
	for _, s := range PlanSlots(v) {
		if s.Do == SlotTell {
			found.Add(s.Condition.With(s.Slot.Name))
		}
	}
	for _, s := range v.Here {
		switch {
		case s.Temporary || citusSlot(s.Name):
		case s.WALStatus == "unreserved":
			found.Add(fsm.SlotUnreserved.With(s.Name))
		case strings.HasPrefix(s.Name, memberPrefix):
		case slices.ContainsFunc(v.Wanted, func(w fsm.Slot) bool { return w.Name == s.Name }):
		case s.Lost():
			found.Add(fsm.UnmanagedSlotLost.With(s.Name))
		case !s.Active && !s.Synced:
			found.Add(fsm.UnmanagedSlotIdle.With(s.Name))
		}
	}
	return found
}

// citusSlot reports whether Citus created the slot for a shard move. Citus also drops such slots.
func citusSlot(name string) bool {
	return strings.HasPrefix(name, "citus_shard_move_") || strings.HasPrefix(name, "citus_shard_split_")
}
