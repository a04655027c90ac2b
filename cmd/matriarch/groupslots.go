package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/view"
)

// unreadSlot is a permanent slot whose consumer has not confirmed all WAL of its group.
type unreadSlot struct {
	Name  string
	Group fsm.GroupID
	Bytes int64 // The unconfirmed WAL, or 0 if the slot's position is not known.
}

func (s unreadSlot) String() string {
	if s.Bytes == 0 {
		return fmt.Sprintf("slot %s of group %d may have unread changes (its position is not known)", s.Name, s.Group)
	}
	return fmt.Sprintf("slot %s of group %d has unread changes (%s of WAL)", s.Name, s.Group, size(s.Bytes))
}

// findUnreadSlots compares a group's permanent slots with the slots that its server reported.
func findUnreadSlots(g fsm.Group, reported []agent.SlotSeen) []unreadSlot {
	var unread []unreadSlot
	for _, slot := range g.Slots {
		if slot.Dropped {
			continue
		}
		i := slices.IndexFunc(reported, func(r agent.SlotSeen) bool { return r.Name == slot.Name })
		if i < 0 || reported[i].Restart == 0 {
			unread = append(unread, unreadSlot{Name: slot.Name, Group: g.ID})
			continue
		}
		r := reported[i]
		end := int64(r.Restart) + r.Retained
		if bytes := end - int64(max(r.Confirmed, r.Restart)); bytes > 0 {
			unread = append(unread, unreadSlot{Name: slot.Name, Group: g.ID, Bytes: bytes})
		}
	}
	return unread
}

// fetchUnreadSlots asks the group's primary. Without an answer every permanent slot counts as unread.
func fetchUnreadSlots(ctx context.Context, cl cluster, s *fsm.State, id fsm.GroupID) []unreadSlot {
	var reported []agent.SlotSeen
	if primary, open := s.Primary(id); open && len(s.Groups[id].Slots) > 0 {
		if st, err := cl.StatusOf(ctx, primary); err == nil && st.Self != nil && st.Self.Postgres.Reachable {
			reported = st.Self.Slots
		}
	}
	return findUnreadSlots(s.Groups[id], reported)
}

// checkSlotsRead returns an error if removing the last node of a group would discard unread changes of a slot.
func checkSlotsRead(c *cli.Context, cl cluster, s *fsm.State, last fsm.Node) error {
	var details, commands []string
	for _, slot := range fetchUnreadSlots(c.Context, cl, s, last.Group) {
		details = append(details, slot.String())
		commands = append(commands, fmt.Sprintf("'matriarch slots drop %s --group %d'", slot.Name, slot.Group))
	}
	if len(details) == 0 {
		return nil
	}
	return fmt.Errorf("%s refused: %s is the last node of group %d, and %s: let the consumer finish, then run %s",
		c.Command.Name, last.Name, last.Group, strings.Join(details, ", and "), strings.Join(commands, " and "))
}

// warnOfUnreadSlots names the unread slots of a group that loses its shards. Unread changes do not move with a shard.
func warnOfUnreadSlots(c *cli.Context, cl cluster, s *fsm.State, id fsm.GroupID) {
	for _, slot := range fetchUnreadSlots(c.Context, cl, s, id) {
		printWarnings(c, fmt.Sprintf("%s: they stay in group %d, so let the consumer read them there "+
			"before you remove the group's last node", slot, id))
	}
}

// warnOfMissingSlots names the permanent slots that are missing in the worker groups which may receive shards.
func warnOfMissingSlots(c *cli.Context, s *fsm.State, except ...fsm.GroupID) {
	for _, id := range s.GroupIDs() {
		if id != 0 && !s.Groups[id].Retired && !slices.Contains(except, id) {
			printWarnings(c, view.MissingSlotWarnings(s, id)...)
		}
	}
}

// printWarnings writes beside a command's text output, or to standard error if the output is JSON or YAML.
func printWarnings(c *cli.Context, warnings ...string) {
	w := c.App.Writer
	if c.String("output") != "table" {
		w = c.App.ErrWriter
	}
	for _, warning := range warnings {
		fmt.Fprintln(w, "warning:", warning)
	}
}
