package view

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// SlotKind says whose a group's slot is: member, permanent, citus or other.
func SlotKind(g fsm.Group, name string) string {
	switch {
	case strings.HasPrefix(name, pgconf.SlotPrefix):
		return "member"
	case slices.ContainsFunc(g.Slots, func(s fsm.Slot) bool { return s.Name == name && !s.Dropped }):
		return "permanent"
	case strings.HasPrefix(name, "citus_"):
		return "citus"
	}
	return "other"
}

// UnsafeSlotText describes the risk to the consumer of a slot for which Slot.IsUnsafe holds.
func UnsafeSlotText(group fsm.GroupID, s fsm.Slot) string {
	return fmt.Sprintf("slot %s of group %d is unsafe: its consumer has skipped changes if it had read beyond %s "+
		"before the primary changed", s.Name, group, s.Unsafe.LSN)
}

// UnsafeSlotHint says how to resynchronize the consumer of an unsafe slot.
func UnsafeSlotHint(group fsm.GroupID, s fsm.Slot) string {
	return fmt.Sprintf("stop the consumer, run 'matriarch slots reset %s --group %d', then copy its data again",
		s.Name, group)
}

func (f *problemFinder) checkUnsafeSlots(g fsm.Group) {
	for _, s := range g.Slots {
		if s.IsUnsafe() {
			t := f.add("slot-unsafe", g.ID, "", "slot %s of group %d is unsafe", s.Name, g.ID)
			t.Text, t.Next = UnsafeSlotText(g.ID, s), UnsafeSlotHint(g.ID, s)
		}
	}
}
