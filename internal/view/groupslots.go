package view

import (
	"fmt"
	"slices"

	"matriarch/fsm"
)

// MissingSlotWarnings returns one warning for each permanent slot that another worker group has and group id does not.
// The first worker group is compared with the coordinator, which has held the shards so far. A slot belongs to one
// group, so its consumer stops seeing the changes of a shard that moves to a group without the slot.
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
				add += fmt.Sprintf(" --database %s --plugin %s", slot.Database, slot.Plugin)
			}
			warnings = append(warnings, fmt.Sprintf("group %d has no slot %s, which group %d has: its consumer "+
				"would miss the changes of shards on group %[1]d; add it first with '%[4]s'",
				id, slot.Name, other, add))
		}
	}
	return warnings
}
