package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/message"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

// AddSlot adds a permanent replication slot, which survives failovers, to a group. It waits until the primary has
// created the slot.
func (r *Runner) AddSlot(ctx context.Context, g fsm.GroupID, slot fsm.Slot, timeout time.Duration) error {
	st, err := ReadCluster(ctx, r)
	if err != nil {
		return err
	}
	edit := func(*fsm.State) (fsm.ConfigChange, error) {
		return fsm.ConfigChange{SlotPuts: []fsm.SlotPut{{Group: g, Slot: slot}}}, nil
	}
	_, err = r.Configure(ctx, st, ConfigOptions{Edit: edit, SlotTimeout: timeout})
	// Unwrap the error, so that a refusal reads the same whether the local check or the cluster has found it.
	if invalid, ok := errors.AsType[*InvalidError](err); ok {
		return invalid.Err
	}
	return err
}

// slotReleaseTimeout is how long a primary may take to report that a stopped consumer has released its slot.
const slotReleaseTimeout = 3 * time.Second

// SlotResetOptions describes the reset of a permanent replication slot that is lost or unsafe. A slot is unsafe if its
// consumer may have skipped changes after a failover.
type SlotResetOptions struct {
	Group   fsm.GroupID
	Slot    fsm.Slot
	Keep    bool          // Keep retains the slot, and only clears its unsafe mark.
	Timeout time.Duration // how long to wait for the replacement of an unsafe slot
}

// ResetSlot makes the group's primary recreate a permanent replication slot that is lost or unsafe. A slot is unsafe if
// it still exists, but its consumer may have skipped changes after a failover. For an unsafe slot, ResetSlot has the
// primary drop the slot first, and waits for the new slot. This fails unless the primary reports that no consumer is
// using the slot.
func ResetSlot(ctx context.Context, r *Runner, s *fsm.State, o SlotResetOptions) error {
	command, err := PlanSlotReset(ctx, r, s, o)
	if err == nil {
		err = r.Submit(ctx, command)
	}
	g, slot := o.Group, o.Slot
	reset, isReset := command.(fsm.SlotPut)
	if err != nil || !isReset || !slot.IsUnsafe() {
		return err
	}
	unfinished := fmt.Sprintf("slot %s%s has not been recreated yet", slot.Name, s.Label(g).Of())
	return r.awaitSlot(ctx, reset, o.Timeout, unfinished)
}

// PlanSlotReset runs the checks of ResetSlot, and returns the command that ResetSlot would submit.
func PlanSlotReset(ctx context.Context, r *Runner, s *fsm.State, o SlotResetOptions) (fsm.Command, error) {
	g, slot := o.Group, o.Slot
	reset := fsm.SlotPut{Group: g, Slot: slot, Reset: true}
	switch {
	case o.Keep && !slot.IsUnsafe():
		return nil, fmt.Errorf("slot %s%s is not reported as unsafe: nothing was changed", slot.Name, s.Label(g).Of())
	case o.Keep:
		return fsm.SlotClearUnsafe{Group: g, Name: slot.Name, Epoch: slot.Unsafe.Epoch}, nil
	case !slot.IsUnsafe():
		return reset, nil
	}
	primary, ok := s.Primary(g)
	if !ok {
		return nil, message.Errorf("%s has no primary: nothing was changed;\nHINT: see 'matriarch status'", s.Label(g))
	}
	var isInUse bool
	err := r.awaitNode(ctx, primary, slotReleaseTimeout, func(self *view.Self) (bool, error) {
		isInUse = slices.ContainsFunc(self.Slots, func(x decide.ObservedSlot) bool {
			return x.Name == slot.Name && x.Active
		})
		return !isInUse, nil
	})
	switch {
	case isInUse:
		return nil, message.Errorf("slot %s is in use on %s: nothing was changed;\nHINT: stop its consumer first",
			slot.Name, primary.Name)
	case err != nil:
		return nil, fmt.Errorf("node %s is unreachable: nothing was changed", primary.Name)
	}
	return reset, nil
}

// awaitSlot waits until the primary has created the replication slot of a submitted SlotPut command. After a timeout it
// returns an UnfinishedError that consists of timeoutText and the reason why the slot is missing.
func (r *Runner) awaitSlot(ctx context.Context, put fsm.SlotPut, timeout time.Duration, timeoutText string) error {
	cause := "there is no primary to create it"
	err := r.awaitCluster(ctx, timeout, func(st view.Status) bool {
		if p, ok := st.State.Primary(put.Group); ok {
			cause = cmp.Or(view.DescribeSlot(p.Report, put.Slot.Name), "see 'matriarch slots list'")
		}
		return slices.ContainsFunc(st.State.Groups[put.Group].Slots, func(s fsm.Slot) bool {
			return s.Name == put.Slot.Name && s.Created && !s.IsUnsafe()
		})
	})
	return OrUnfinished(err, "%s: %s", timeoutText, cause)
}

// UnreadSlot is a permanent replication slot whose consumer has not confirmed all WAL that the slot's group has
// written.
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

// FetchUnreadSlots returns the group's permanent replication slots that have changes which their consumers have not
// confirmed. It queries the primary. If the primary does not answer, every permanent slot counts as unread.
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

// checkSlotsRead refuses the removal of a group's last node while a permanent replication slot of the group has changes
// that its consumer has not read. The removal would discard these changes.
func (r *Runner) checkSlotsRead(ctx context.Context, s *fsm.State, last fsm.Node) error {
	var details, commands []string
	for _, slot := range r.FetchUnreadSlots(ctx, s, last.Group) {
		details = append(details, slot.String())
		commands = append(commands, fmt.Sprintf("'matriarch slots drop %s --group %d'", slot.Name, slot.Group))
	}
	if len(details) == 0 {
		return nil
	}
	return Refusef("%s is the last node of group %d, and %s:\nHINT: let the consumer finish, then run %s",
		last.Name, last.Group, message.Join(details, ", and "), message.Join(commands, " and "))
}
