package view

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

// SlotKind classifies a replication slot by its name: "member" for a standby's slot, "permanent" for a slot that
// Matriarch keeps across failovers, "citus" for a slot of Citus, and otherwise "other".
func SlotKind(g fsm.Group, name string) string {
	switch {
	case strings.HasPrefix(name, pgformat.SlotPrefix):
		return "member"
	case slices.ContainsFunc(g.Slots, func(s fsm.Slot) bool { return s.Name == name && !s.Dropped }):
		return "permanent"
	case strings.HasPrefix(name, "citus_"):
		return "citus"
	}
	return "other"
}

// UnsafeSlotText returns the warning for an unsafe replication slot. A slot is unsafe if its consumer may have read WAL
// from the former primary that the new primary does not have, or if the new primary did not have the slot.
func UnsafeSlotText(group fsm.GroupLabel, s fsm.Slot) string {
	if s.WasLost() {
		return fmt.Sprintf("slot %s%s was lost: its consumer may have missed changes, even if the slot exists again",
			s.Name, group.Of())
	}
	return fmt.Sprintf("slot %s%s is unsafe: its consumer has skipped changes if it had read beyond %s before the "+
		"primary changed", s.Name, group.Of(), s.Unsafe.LSN)
}

// UnsafeSlotHint says how to resynchronize the consumer of a replication slot that may have skipped changes in a
// failover.
func UnsafeSlotHint(group fsm.GroupLabel, s fsm.Slot) string {
	return fmt.Sprintf("stop the consumer, run 'matriarch slots reset %s%s', then copy its data again; 'matriarch "+
		"runbook unsafe-slot' says when that is not necessary", s.Name, group.Flag())
}

// DescribeSlotLoss returns the warning of an operation that loses the named logical slots, or nil if there are none.
func DescribeSlotLoss(group fsm.GroupLabel, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("these logical slots%s will be lost, so their consumers must copy their data again: %s",
		group.Of(), message.ListAll(names))}
}

func (f *problemFinder) checkSlots(g fsm.Group) {
	for _, s := range g.ListSlots() {
		if s.IsUnsafe() {
			p := f.add(problemSlotUnsafe, g.ID, "", "slot %s%s is unsafe", s.Name, f.st.State.Label(g.ID).Of())
			label := f.st.State.Label(g.ID)
			p.Text, p.Step = UnsafeSlotText(label, s), NextStep{Advice: UnsafeSlotHint(label, s)}
		}
	}
}

// MissingSlotWarnings returns a warning for each permanent replication slot that other Citus worker groups have and the
// group id does not have. If a shard moved to that group, the slot's consumer would miss the shard's changes. If there
// is no other worker group, the group is compared with the coordinator.
func MissingSlotWarnings(s *fsm.State, id fsm.GroupID) []string {
	others := slices.DeleteFunc(slices.Clone(s.GroupIDs()), func(other fsm.GroupID) bool {
		return other == 0 || other == id
	})
	if len(others) == 0 {
		others = []fsm.GroupID{0}
	}
	seen := map[string]bool{}
	for _, slot := range s.Groups[id].Slots {
		seen[slot.Name] = !slot.Dropped
	}
	var warnings []string
	for _, other := range others {
		for _, slot := range s.Groups[other].Slots {
			if slot.Dropped || seen[slot.Name] {
				continue
			}
			seen[slot.Name] = true
			add := fmt.Sprintf("matriarch slots add %s --group %d --type %s", slot.Name, id, slot.Type)
			if slot.Type == fsm.Logical {
				database := pgformat.QuoteForShellIfNeeded(slot.Database)
				add += fmt.Sprintf(" --database %s --plugin %s", database, slot.Plugin)
			}
			warnings = append(warnings, fmt.Sprintf("group %d has no slot %s, which group %d has: its consumer "+
				"would miss the changes of shards on group %[1]d; add it first with '%[4]s'",
				id, slot.Name, other, add))
		}
	}
	return warnings
}
