package cmdutil

import (
	"context"
	"fmt"
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/progress"
)

// UnreadSlot is a permanent slot whose consumer has not confirmed all WAL of its group.
type UnreadSlot struct {
	Name  string
	Group fsm.GroupID
	Bytes int64 // The unconfirmed WAL, or 0 if the slot's position is not known.
}

func (s UnreadSlot) String() string {
	if s.Bytes == 0 {
		return fmt.Sprintf("slot %s of group %d may have unread changes (its position is not known)", s.Name, s.Group)
	}
	return fmt.Sprintf("slot %s of group %d has unread changes (%s of WAL)", s.Name, s.Group, progress.Size(s.Bytes))
}

// findUnreadSlots compares a group's permanent slots with the slots that its server reported.
func findUnreadSlots(g fsm.Group, reported []decide.SlotSeen) []UnreadSlot {
	var unread []UnreadSlot
	for _, slot := range g.Slots {
		if slot.Dropped {
			continue
		}
		i := slices.IndexFunc(reported, func(r decide.SlotSeen) bool { return r.Name == slot.Name })
		if i < 0 || reported[i].Restart == 0 {
			unread = append(unread, UnreadSlot{Name: slot.Name, Group: g.ID})
			continue
		}
		r := reported[i]
		end := int64(r.Restart) + r.Retained
		if bytes := end - int64(max(r.Confirmed, r.Restart)); bytes > 0 {
			unread = append(unread, UnreadSlot{Name: slot.Name, Group: g.ID, Bytes: bytes})
		}
	}
	return unread
}

// FetchUnreadSlots asks the group's primary. Without an answer every permanent slot counts as unread.
func FetchUnreadSlots(ctx context.Context, cl Client, s *fsm.State, id fsm.GroupID) []UnreadSlot {
	var reported []decide.SlotSeen
	if primary, open := s.Primary(id); open && len(s.Groups[id].Slots) > 0 {
		if st, err := cl.StatusOf(ctx, primary); err == nil && st.Self != nil && st.Self.Postgres.Reachable {
			reported = st.Self.Slots
		}
	}
	return findUnreadSlots(s.Groups[id], reported)
}
