package citus

import (
	"fmt"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
)

// warnOfUnreadSlots prints a warning for each replication slot that has unread changes, in a group that is being
// drained or removed.
func warnOfUnreadSlots(f *cmdutil.Factory, slots []ops.UnreadSlot) {
	for _, slot := range slots {
		f.Warn(fmt.Sprintf("%s: the changes remain on group %d, so let the slot's consumer read them before you "+
			"remove the group's last node", slot, slot.Group))
	}
}
