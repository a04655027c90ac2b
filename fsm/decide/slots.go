package decide

import (
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// ObservedSlot is a row of a server's pg_replication_slots.
type ObservedSlot struct {
	Name        string       `json:"name"`
	Type        fsm.SlotType `json:"type"`
	Database    string       `json:"database,omitempty"`
	Plugin      string       `json:"plugin,omitempty"`
	Active      bool         `json:"active"`
	Temporary   bool         `json:"temporary,omitempty"`
	Failover    bool         `json:"failover,omitempty"` // Standbys synchronize the slot (PostgreSQL 17).
	Synced      bool         `json:"synced,omitempty"`   // The slot is a synchronized copy (PostgreSQL 17).
	WALStatus   string       `json:"wal_status,omitempty"`
	Restart     fsm.LSN      `json:"restart"`             // Restart is restart_lsn.
	Confirmed   fsm.LSN      `json:"confirmed,omitempty"` // Confirmed is confirmed_flush_lsn.
	CatalogXmin uint32       `json:"catalog_xmin,omitempty"`
	Retained    int64        `json:"retained"` // Retained is the retained WAL in bytes.
}

// IsLost reports whether WAL that the slot needs has been removed.
func (s ObservedSlot) IsLost() bool { return s.WALStatus == "lost" }

// ListForeignSlots returns the definitions of the valid, persistent slots that belong neither to a member nor to a
// shard move. The argument memberPrefix begins the names of the slots that Matriarch creates for members.
func ListForeignSlots(observed []ObservedSlot, memberPrefix string) (slots []fsm.Slot) {
	for _, s := range observed {
		isOfMember := s.Type == fsm.Physical && strings.HasPrefix(s.Name, memberPrefix)
		if !s.Temporary && !s.IsLost() && !s.isBeingCreated() && !isOfMember && !isCitusSlot(s.Name) {
			slots = append(slots, fsm.Slot{
				Name: s.Name, Type: s.Type, Database: s.Database, Plugin: s.Plugin, Failover: s.Failover,
			})
		}
	}
	return slots
}

// ListMissingSlots returns the names of the group's logical slots that a new primary cannot offer to their consumers.
func ListMissingSlots(g fsm.Group, observed []ObservedSlot) []string {
	return slices.DeleteFunc(g.ListLogicalSlots(), func(name string) bool {
		s := slotNamed(observed, name)
		// A slot that was created on the standby cannot have the flag failover, and is no copy of one that has it.
		isUnrelated := s != nil && !s.Failover &&
			slices.ContainsFunc(g.OtherSlots, func(other fsm.Slot) bool { return other.Name == name && other.Failover })
		return s != nil && s.Type == fsm.Logical && !s.Temporary && !s.IsLost() && !isUnrelated
	})
}

// KeepsSlotCopies reports whether the group's standbys must copy logical slots. Only PostgreSQL's synchronization can
// drop a copy that it has made, so that goes on until no such copy is left.
func KeepsSlotCopies(s *fsm.State, g fsm.Group) bool {
	return g.HasCopiedSlots() || slices.ContainsFunc(s.Members(g.ID), func(n fsm.Node) bool {
		return n.Report.Conditions.Has(fsm.SlotCopyOutdated)
	})
}

// SlotView holds all inputs for planning the replication slots of one server. A standby keeps a copy of each of the
// primary's permanent slots and logical slots, so that the slots survive a change of primary.
type SlotView struct {
	Primary   bool
	Version   int            // Version is server_version_num.
	Wanted    []fsm.Slot     // Wanted are the group's permanent slots, including the dropped ones.
	Others    []fsm.Slot     // Others are the logical slots of the primary that are not permanent.
	Local     []ObservedSlot // Local are the slots of this server.
	OnPrimary []ObservedSlot // OnPrimary are the slots of a standby's primary.
	Databases []string       // Databases are those of the primary. Nil means unknown.
	Replayed  fsm.LSN        // Replayed is a standby's replay position.
	OldestWAL fsm.LSN        // OldestWAL is the start of a standby's contiguous WAL.
	Feedback  bool           // hot_standby_feedback makes the primary keep this standby's catalog rows.
	// Protected has the confirmed_flush_lsn that each of the primary's slots had when Feedback first became true.
	Protected     map[string]fsm.LSN
	Ready         []string // Ready names the local slot copies that are known to work after a promotion.
	Shared        []string // Shared names the local slots that were created on a primary, or copied from one.
	LostOnPrimary []string // LostOnPrimary lists the logical slots that the primary has lost.
	// IsTakingOver means that a takeover is unfinished. Patroni does not manage a slot with the flag failover.
	IsTakingOver bool
	// CitusIsCopying means that Citus is copying shards from this server. The move's slots are inactive meanwhile.
	CitusIsCopying bool
}

// SlotAction says what a SlotStep does with a replication slot.
type SlotAction string

// These are the actions.
const (
	SlotCreate      SlotAction = "create"
	SlotDrop        SlotAction = "drop"
	SlotAdvance     SlotAction = "advance" // Advance a standby's slot to SlotStep.To.
	SlotCopy        SlotAction = "copy"    // Copy the primary's slot, which requires a restart.
	SlotSetFailover SlotAction = "flag"    // Set the flag failover, which disconnects the slot's consumer.
	SlotCreated     SlotAction = "created" // Record that the slot exists.
	SlotClearUnsafe SlotAction = "safe"    // Record that the unsafe slot is dropped.
	SlotReady       SlotAction = "ready"   // Record that the standby's copy of the slot is usable.
	SlotReport      SlotAction = "report"  // Only report a condition.
)

// SlotStep is one action on a replication slot, with the rule that requires it.
type SlotStep struct {
	Do        SlotAction
	Rule      string
	Slot      fsm.Slot
	To        fsm.LSN
	Reason    string
	Condition func(slot string) fsm.Condition // SlotReport reports this condition.
	Delay     time.Duration                   // SlotCopy waits for so long, unless a switchover needs the copy.
}

// slotCopyDelay is how long a standby goes without a copy of a slot before it restarts to load one. Meanwhile the
// consumer may drop the slot, or PostgreSQL may copy it.
const slotCopyDelay = time.Minute

// standbyDecodingVersion is the first server_version_num in which a consumer can create a logical slot on a standby.
const standbyDecodingVersion = 160000

// slotCase is the input of the slot rules for one slot. Local and OnPrimary are the slot's
// pg_replication_slots rows on this server and on the primary. Each is nil if the slot does not exist there.
type slotCase struct {
	SlotView
	Slot      fsm.Slot
	Local     *ObservedSlot
	OnPrimary *ObservedSlot

	IsPermanent bool
}

// slotRules decide what a server does about one slot. The first matching rule applies, and one without an action does
// nothing. In order, the rules cover dropped slots and name conflicts, a primary's slots, and a standby's slots.
var slotRules = []Rule[slotCase, SlotStep]{
	{ID: "S090", When: func(c slotCase) bool { return c.Primary && c.Slot.Gone }},
	{
		ID:     "S100",
		When:   func(c slotCase) bool { return c.Slot.Dropped && c.Local != nil && !c.Local.Active && !c.Local.Synced },
		Action: SlotStep{Do: SlotDrop, Reason: "the slot was removed from the permanent slots"},
	},
	{ID: "S110", When: func(c slotCase) bool { return c.Slot.Dropped }},
	{
		ID: "S120",
		When: func(c slotCase) bool {
			if c.IsPermanent {
				return c.Local != nil && !c.Local.matches(c.Slot)
			}
			return !c.Primary && c.Local != nil && !c.isCopy(*c.Local)
		},
		Action: SlotStep{Do: SlotReport, Condition: fsm.SlotNameTaken.With},
	},

	{
		ID:     "S160",
		When:   slotCase.needsFailoverFlag,
		Action: SlotStep{Do: SlotSetFailover, Reason: "the slot must survive a failover"},
	},
	{ID: "S170", When: func(c slotCase) bool { return c.Primary && !c.IsPermanent }},
	{
		ID:     "S180",
		When:   func(c slotCase) bool { return c.mustReplaceUnsafeSlot() && c.Local == nil },
		Action: SlotStep{Do: SlotClearUnsafe, Reason: "the unsafe slot has been dropped"},
	},
	{
		ID:     "S185",
		When:   func(c slotCase) bool { return c.mustReplaceUnsafeSlot() && c.Local.Active },
		Action: SlotStep{Do: SlotReport, Condition: fsm.SlotResetBlocked.With},
	},
	{
		ID:     "S190",
		When:   slotCase.mustReplaceUnsafeSlot,
		Action: SlotStep{Do: SlotDrop, Reason: "the slot is unsafe, and an operator has reset it"},
	},
	{ID: "S195", When: func(c slotCase) bool { return c.Primary && c.Local == nil && c.Slot.WasLost() }},
	{
		ID:     "S210",
		When:   func(c slotCase) bool { return c.Primary && c.Local == nil && c.isLogical() && !c.hasDatabase() },
		Action: SlotStep{Do: SlotReport, Condition: fsm.SlotDatabaseMissing.With},
	},
	{
		ID:     "S200",
		When:   func(c slotCase) bool { return c.Primary && c.Local == nil && c.isLogical() && c.Slot.Created },
		Action: SlotStep{Do: SlotReport, Condition: fsm.SlotMissing.With},
	},
	{
		ID:     "S220",
		When:   func(c slotCase) bool { return c.Primary && c.Local == nil },
		Action: SlotStep{Do: SlotCreate, Reason: "a permanent slot is missing"},
	},
	{
		ID:     "S230",
		When:   func(c slotCase) bool { return c.Primary && c.Local.IsLost() && c.isLogical() && c.Slot.Created },
		Action: SlotStep{Do: SlotReport, Condition: fsm.SlotLost.With},
	},
	{
		ID:   "S240",
		When: func(c slotCase) bool { return c.Primary && c.Local.IsLost() && !c.Local.Active },
		Action: SlotStep{
			Do: SlotDrop, Reason: "the WAL that the slot needs has been removed, so the slot will be recreated",
		},
	},
	{
		ID:     "S245",
		When:   func(c slotCase) bool { return c.Primary && c.Local.isBeingCreated() },
		Action: SlotStep{Do: SlotReport, Condition: fsm.SlotCreationWaits.With},
	},
	{
		ID:     "S250",
		When:   func(c slotCase) bool { return c.Primary && !c.Slot.Created },
		Action: SlotStep{Do: SlotCreated, Reason: "the slot exists on the primary"},
	},
	{ID: "S290", When: func(c slotCase) bool { return c.Primary }},

	{
		ID: "S300",
		When: func(c slotCase) bool {
			return c.OnPrimary == nil || c.OnPrimary.IsLost() || !c.OnPrimary.matches(c.Slot) ||
				c.OnPrimary.isBeingCreated() || c.Local != nil && c.Local.Synced
		},
	},
	{
		ID: "S310",
		When: func(c slotCase) bool {
			return c.isSyncedByPostgres() && c.Local != nil && !c.Local.Synced && !c.Local.Active
		},
		Action: SlotStep{
			Do: SlotDrop, Reason: "PostgreSQL did not create this slot, which blocks its copying of the primary's slot",
		},
	},
	// PostgreSQL completes a copy only after the consumer has advanced, which an idle consumer never does.
	{
		ID:     "S315",
		When:   func(c slotCase) bool { return c.isSyncedByPostgres() && c.Local == nil && c.OnPrimary.Failover },
		Action: SlotStep{Do: SlotCopy, Delay: slotCopyDelay, Reason: "PostgreSQL has not copied the slot"},
	},
	{ID: "S320", When: slotCase.isSyncedByPostgres},
	{
		ID:   "S330",
		When: func(c slotCase) bool { return c.Local != nil && c.Local.IsLost() && !c.Local.Active },
		Action: SlotStep{
			Do:     SlotDrop,
			Reason: "this standby has removed the WAL that the slot needs, so the slot will be copied again",
		},
	},
	{
		ID:   "S335",
		When: slotCase.copyIsAhead,
		Action: SlotStep{
			Do: SlotDrop, Reason: "the standby's slot is ahead of the primary's slot and would skip changes, so it " +
				"will be copied again",
		},
	},
	{
		ID:   "S337",
		When: func(c slotCase) bool { return c.Local != nil && !c.Local.Active && c.isMissingWALOf(*c.Local) },
		Action: SlotStep{
			Do:     SlotDrop,
			Reason: "this standby does not have the WAL that the slot needs, so the slot will be copied again",
		},
	},
	{
		ID:     "S340",
		When:   func(c slotCase) bool { return c.Local == nil && !c.isLogical() },
		Action: SlotStep{Do: SlotCreate, Reason: "the slot exists on the primary but not on this standby"},
	},
	{
		ID:     "S345",
		When:   func(c slotCase) bool { return c.Local == nil && !c.IsPermanent },
		Action: SlotStep{Do: SlotCopy, Delay: slotCopyDelay, Reason: "a consumer has created the slot on the primary"},
	},
	{
		ID:     "S350",
		When:   func(c slotCase) bool { return c.Local == nil },
		Action: SlotStep{Do: SlotCopy, Reason: "the slot exists on the primary but not on this standby"},
	},
	{
		ID:     "S360",
		When:   slotCase.copyBecameUsable,
		Action: SlotStep{Do: SlotReady, Reason: "the primary retains the catalog rows that the slot needs"},
	},
	{
		ID:     "S370",
		When:   func(c slotCase) bool { return !c.Local.Active && c.advanceTarget() > c.Local.position() },
		Action: SlotStep{Do: SlotAdvance, Reason: "the primary's slot has advanced"},
	},
}

// PlanSlots returns the steps that reconcile a server's replication slots with those of the group. It returns at most
// one step for each slot.
func PlanSlots(v SlotView) []SlotStep {
	var out []SlotStep
	orphans := v.orphanedSlots()
	for _, w := range v.listCopiedSlots() {
		if slices.ContainsFunc(orphans, func(s SlotStep) bool { return s.Slot.Name == w.Name }) {
			continue
		}
		c := slotCase{v, w, slotNamed(v.Local, w.Name), slotNamed(v.OnPrimary, w.Name), v.isPermanent(w.Name)}
		if c.Local != nil && c.Local.Synced && c.Local.Temporary { // PostgreSQL has only begun to copy the slot.
			c.Local = nil
		}
		decision := evaluate(slotRules, c)
		if step := decision.Action; step.Do != "" {
			step.Rule = decision.Rule
			step.Slot, step.To = w, c.advanceTarget()
			out = append(out, step)
		}
	}
	return append(out, orphans...)
}

// orphanedSlots returns the steps that drop a standby's logical slots that would retain WAL forever. These are the
// copies of slots that the primary no longer has, and the slots of shard moves, which Citus drops only on the primary.
func (v SlotView) orphanedSlots() (out []SlotStep) {
	for _, s := range v.Local {
		step := SlotStep{
			Do: SlotDrop, Slot: fsm.Slot{Name: s.Name, Type: s.Type, Database: s.Database, Plugin: s.Plugin},
		}
		original := slotNamed(v.OnPrimary, s.Name)
		// A copy shows no database until the standby has replayed the creation of that database.
		hasOriginal := original != nil && !original.IsLost() && (original.matches(step.Slot) || s.Database == "")
		switch {
		case v.Primary || s.Synced || s.Active:
		case isCitusSlot(s.Name):
			step.Rule, step.Reason = "S410", "the slot is left from a shard move during this node's time as primary"
		case v.isCopy(s) && !hasOriginal:
			step.Rule, step.Reason = "S400", "the primary no longer has the slot"
		}
		if step.Rule != "" {
			out = append(out, step)
		}
	}
	return out
}

// isCopy reports whether a standby's slot stands for a logical slot of the primary. Any other logical slot belongs to a
// consumer that reads from this standby, and must be neither advanced nor dropped.
func (v SlotView) isCopy(s ObservedSlot) bool {
	return s.Type == fsm.Logical && (v.Version < standbyDecodingVersion || s.Failover ||
		slices.Contains(v.Shared, s.Name) || slices.ContainsFunc(v.Wanted, s.matches))
}

// isPermanent reports whether a slot is permanent, or was so and no consumer has created another one of its name.
func (v SlotView) isPermanent(name string) bool {
	hasName := func(s fsm.Slot) bool { return s.Name == name }
	return slices.ContainsFunc(v.Wanted, hasName) && !slices.ContainsFunc(v.Others, hasName)
}

// listCopiedSlots returns the permanent slots, including the dropped ones, and the consumers' logical slots.
func (v SlotView) listCopiedSlots() []fsm.Slot {
	permanent := slices.DeleteFunc(slices.Clone(v.Wanted), func(s fsm.Slot) bool { return !v.isPermanent(s.Name) })
	return slices.Concat(permanent, slices.DeleteFunc(slices.Clone(v.Others), fsm.Slot.IsForTableSync))
}

func slotNamed(all []ObservedSlot, name string) *ObservedSlot {
	for i := range all {
		if all[i].Name == name {
			return &all[i]
		}
	}
	return nil
}

func (c slotCase) isLogical() bool { return c.Slot.Type == fsm.Logical }

// supportsFailoverSlots reports whether PostgreSQL could copy the slot to the standbys.
func (c slotCase) supportsFailoverSlots() bool {
	return c.isLogical() && c.Version >= fsm.FailoverSlotsVersion
}

// needsFailoverFlag reports whether this primary has a valid logical slot that PostgreSQL could copy, but does not.
func (c slotCase) needsFailoverFlag() bool {
	return c.Primary && c.supportsFailoverSlots() && c.Slot.Created && !c.IsTakingOver && c.Local != nil &&
		c.Local.matches(c.Slot) && !c.Local.Failover && !c.Local.IsLost() && !c.Local.isBeingCreated()
}

// isSyncedByPostgres reports whether PostgreSQL itself copies the slot to this standby. Matriarch copies a slot without
// the flag failover, unless the primary got it by synchronization: PostgreSQL would drop a copy with that mark.
func (c slotCase) isSyncedByPostgres() bool {
	return c.supportsFailoverSlots() && (c.OnPrimary.Failover || c.OnPrimary.Synced)
}

// mustReplaceUnsafeSlot reports whether this primary must drop and recreate the slot. An operator has reset the slot,
// because its consumer may have skipped changes after a failover.
func (c slotCase) mustReplaceUnsafeSlot() bool { return c.Primary && c.Slot.AwaitsReplacement() }

// copyIsAhead reports whether a standby's copy of a logical slot is ahead of both the primary's slot and the standby's
// replay position. The copy can only have reached that position on a timeline that was since abandoned.
func (c slotCase) copyIsAhead() bool {
	return c.Local != nil && c.isLogical() && !c.Local.Active &&
		c.Local.Confirmed > max(c.OnPrimary.Confirmed, c.Replayed)
}

// isMissingWALOf reports whether a logical slot's restart_lsn precedes this standby's oldest WAL, as after a clone.
// PostgreSQL shows such a slot's wal_status as reserved, and fails only when it reads the WAL.
func (c slotCase) isMissingWALOf(s ObservedSlot) bool {
	return c.isLogical() && s.Restart != 0 && s.Restart < c.OldestWAL
}

// hasDatabase reports whether the slot's database exists. It returns true if the list of databases is unknown.
func (c slotCase) hasDatabase() bool {
	return c.Databases == nil || slices.Contains(c.Databases, c.Slot.Database)
}

// matches reports whether the slot is not temporary and has the type, database and plugin of the permanent slot w.
func (s ObservedSlot) matches(w fsm.Slot) bool {
	return s.Type == w.Type && !s.Temporary && s.Database == w.Database && s.Plugin == w.Plugin
}

// isBeingCreated reports whether PostgreSQL is still creating the slot. The slot vanishes if that is interrupted.
func (s ObservedSlot) isBeingCreated() bool {
	return s.Type == fsm.Logical && s.Confirmed == 0 && !s.IsLost()
}

// position returns the consumer's position: confirmed_flush_lsn for a logical slot, and restart_lsn for a physical
// slot.
func (s ObservedSlot) position() fsm.LSN {
	if s.Type == fsm.Logical {
		return s.Confirmed
	}
	return s.Restart
}

// advanceTarget returns the LSN to which a standby may advance its copy of the slot: the lower of the primary's slot
// position and the standby's replay position. It returns 0 on a primary.
func (c slotCase) advanceTarget() fsm.LSN {
	if c.Primary || c.OnPrimary == nil {
		return 0
	}
	return min(c.OnPrimary.position(), c.Replayed)
}

// copyBecameUsable reports whether a standby's copy of a logical slot can now be marked as ready for use after a
// promotion. Logical decoding needs old catalog rows, so the primary must not have vacuumed them. That is certain if
// hot_standby_feedback protects the rows now, and the copy has reached the position from which the primary's own slot
// protected them until the feedback began.
func (c slotCase) copyBecameUsable() bool {
	return c.isLogical() && c.WouldCompleteCopy(c.Slot.Name, c.Local.Confirmed)
}

// WouldCompleteCopy reports whether a standby's copy of a logical slot is not ready yet, and would be at a position.
func (v SlotView) WouldCompleteCopy(name string, position fsm.LSN) bool {
	protected, isKnown := v.Protected[name]
	return v.Feedback && isKnown && !slices.Contains(v.Ready, name) && position >= protected
}

// ListUsableCopies returns the names of a standby's logical slots that their consumers could use after a promotion.
func ListUsableCopies(v SlotView) (names []string) {
	for _, s := range v.Local {
		if !s.Temporary && !s.IsLost() && (s.Synced || slices.Contains(v.Ready, s.Name)) {
			names = append(names, s.Name)
		}
	}
	return names
}

// UnusableSlotCopies returns the copies of logical slots that a standby must drop when it becomes primary, because the
// catalog rows that they need may have been vacuumed away.
func UnusableSlotCopies(v SlotView) (out []fsm.Slot) {
	for _, w := range slices.Concat(v.Wanted, v.Others) {
		if s := slotNamed(v.Local, w.Name); s != nil && w.Type == fsm.Logical && !w.Dropped &&
			!s.Synced && !slices.Contains(v.Ready, w.Name) {
			out = append(out, w)
		}
	}
	return out
}

// LastServedGrant returns the record of the newest lease under which a node was the primary or one of its standbys. The
// argument lineage maps the node's timelines to the epochs that created them. If the node itself held that lease, its
// replication slots are originals. Otherwise they are copies of the primary's slots.
func LastServedGrant(g fsm.Group, lineage map[fsm.Timeline]fsm.Epoch) fsm.Grant {
	for _, grant := range slices.Backward(g.Grants) {
		if grant.Timeline != 0 && (Local{Lineage: lineage}).LineageOf(grant.Timeline) == grant.Epoch {
			return grant
		}
	}
	return fsm.Grant{}
}

// SlotsLostOnPrimary returns the names of the logical slots that once existed, but are now missing or invalidated on
// this standby's primary.
func SlotsLostOnPrimary(v SlotView) (names []string) {
	for _, w := range v.listCopiedSlots() {
		if s := slotNamed(v.OnPrimary, w.Name); w.Type == fsm.Logical && w.Created && !w.Dropped &&
			(s == nil || s.IsLost()) {
			names = append(names, w.Name)
		}
	}
	return names
}

// CheckSlotCopies returns a condition that names the logical slots for which a standby has no usable copy yet.
// Promoting the standby would lose these slots. The condition is zero if no copy is missing.
func CheckSlotCopies(v SlotView) fsm.Condition {
	var out []string
	usable := ListUsableCopies(v)
	for _, w := range v.listCopiedSlots() {
		complete := slices.Contains(usable, w.Name)
		if w.Type == fsm.Logical && w.Created && !w.Dropped && !complete && !slices.Contains(v.LostOnPrimary, w.Name) {
			out = append(out, w.Name)
		}
	}
	if len(out) == 0 {
		return fsm.Condition{}
	}
	return fsm.SlotCopiesMissing.With(message.List(out))
}

// CheckPrimarySlots returns the problems with a primary's replication slots, such as lost slots or idle unmanaged
// slots. The argument memberPrefix begins the names of the slots that Matriarch creates for members.
func CheckPrimarySlots(v SlotView, memberPrefix string) (found fsm.Conditions) {
	g := fsm.Group{Slots: v.Wanted, OtherSlots: v.Others}
	if names := g.ListExcessSlots(ListForeignSlots(v.Local, memberPrefix)); len(names) > 0 {
		found.Add(fsm.TooManySlots.With(message.List(names)))
	}
	for _, s := range PlanSlots(v) {
		if s.Do == SlotReport {
			found.Add(s.Condition(s.Slot.Name))
		}
	}
	for _, s := range v.Local {
		switch {
		case s.Temporary:
		case isCitusSlot(s.Name):
			if !s.Active && !v.CitusIsCopying {
				found.Add(fsm.MoveSlotUnused.With(s.Name))
			}
		case s.WALStatus == "unreserved":
			found.Add(fsm.SlotUnreserved.With(s.Name))
		case strings.HasPrefix(s.Name, memberPrefix):
		case slices.ContainsFunc(v.Wanted, func(w fsm.Slot) bool { return w.Name == s.Name && !w.Gone }):
		case !v.Primary && v.isCopy(s):
		case s.IsLost():
			found.Add(fsm.UnmanagedSlotLost.With(s.Name))
		case !s.Active && !s.Synced:
			found.Add(fsm.UnmanagedSlotIdle.With(s.Name))
		}
	}
	return found
}

// CheckStandbySlots returns a condition for each slot of another program on a standby that is unused or has the name of
// a primary's slot, and one if the standby has synchronized copies although the group needs none.
func CheckStandbySlots(v SlotView, memberPrefix string) fsm.Conditions {
	found := slices.DeleteFunc(CheckPrimarySlots(v, memberPrefix), func(c fsm.Condition) bool {
		return !c.Is(fsm.UnmanagedSlotIdle) && !c.Is(fsm.UnmanagedSlotLost) && !c.Is(fsm.SlotNameTaken)
	})
	hasCopy := slices.ContainsFunc(v.Local, func(s ObservedSlot) bool { return s.Synced })
	if hasCopy && !(fsm.Group{Slots: v.Wanted, OtherSlots: v.Others}).HasCopiedSlots() {
		found.Add(fsm.SlotCopyOutdated.With())
	}
	return found
}

// isCitusSlot reports whether Citus created the slot for a shard move or split.
func isCitusSlot(name string) bool {
	return strings.HasPrefix(name, "citus_shard_move_") || strings.HasPrefix(name, "citus_shard_split_")
}
