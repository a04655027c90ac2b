package citus

import (
	"context"
	"fmt"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
)

// warnOfUnreadSlots names the unread slots of a group that loses its shards. Unread changes do not move with a shard.
func warnOfUnreadSlots(ctx context.Context, f *cmdutil.Factory, s *fsm.State, id fsm.GroupID) {
	for _, slot := range f.Ops.FetchUnreadSlots(ctx, s, id) {
		f.Warn(fmt.Sprintf("%s: they stay in group %d, so let the consumer read them there "+
			"before you remove the group's last node", slot, id))
	}
}

// warnOfMissingSlots names the permanent slots that are missing in the worker groups which may receive shards.
func warnOfMissingSlots(f *cmdutil.Factory, s *fsm.State, except ...fsm.GroupID) {
	for _, id := range s.GroupIDs() {
		if id != 0 && !s.Groups[id].Retired && !slices.Contains(except, id) {
			f.Warn(view.MissingSlotWarnings(s, id)...)
		}
	}
}
