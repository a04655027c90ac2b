package ops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/progress"
)

// UnreadSlot is a permanent slot whose consumer has not confirmed all WAL of its group.
type UnreadSlot struct {
	Name  string
	Group fsm.GroupID
	Bytes int64 // the unconfirmed WAL, or 0 if the slot's position is not known
}

func (s UnreadSlot) String() string {
	if s.Bytes == 0 {
		return fmt.Sprintf("slot %s of group %d may have unread changes (its position is not known)", s.Name, s.Group)
	}
	return fmt.Sprintf("slot %s of group %d has unread changes (%s of WAL)", s.Name, s.Group, progress.Size(s.Bytes))
}

// FetchUnreadSlots compares a group's permanent slots with the slots that its primary reports. Without an answer, every
// permanent slot counts as unread.
func (r *Runner) FetchUnreadSlots(ctx context.Context, s *fsm.State, id fsm.GroupID) (unread []UnreadSlot) {
	g := s.Groups[id]
	var reported []decide.ObservedSlot
	if primary, isOpen := s.Primary(id); isOpen && len(g.Slots) > 0 {
		if self := r.fetchSelf(ctx, primary); self != nil && self.Postgres.Reachable {
			reported = self.Slots
		}
	}
	for _, slot := range g.Slots {
		if slot.Dropped {
			continue
		}
		i := slices.IndexFunc(reported, func(r decide.ObservedSlot) bool { return r.Name == slot.Name })
		if i < 0 || reported[i].Restart == 0 {
			unread = append(unread, UnreadSlot{Name: slot.Name, Group: g.ID})
			continue
		}
		seen := reported[i]
		end := int64(seen.Restart) + seen.Retained
		if bytes := end - int64(max(seen.Confirmed, seen.Restart)); bytes > 0 {
			unread = append(unread, UnreadSlot{slot.Name, g.ID, bytes})
		}
	}
	return unread
}

// checkSlotsRead refuses to remove the last node of a group if that would discard unread changes of a slot.
func (r *Runner) checkSlotsRead(ctx context.Context, s *fsm.State, last fsm.Node) error {
	var details, commands []string
	for _, slot := range r.FetchUnreadSlots(ctx, s, last.Group) {
		details = append(details, slot.String())
		commands = append(commands, fmt.Sprintf("'matriarch slots drop %s --group %d'", slot.Name, slot.Group))
	}
	if len(details) == 0 {
		return nil
	}
	return refusef("%s is the last node of group %d, and %s: let the consumer finish, then run %s",
		last.Name, last.Group, strings.Join(details, ", and "), strings.Join(commands, " and "))
}
