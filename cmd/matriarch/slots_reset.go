package main

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
)

func (p *program) slotResetCommand(group cli.Flag) *cli.Command {
	return &cli.Command{
		Name: "reset", ArgsUsage: "NAME",
		Usage: "create a lost or unsafe logical slot again; its consumer has to copy the data again",
		Description: "Matriarch does not create a logical slot again by itself, because its consumer would silently " +
			"miss changes.\nAn unsafe slot is dropped first, so stop its consumer. " +
			"See 'matriarch runbook unsafe-slot'.\n" +
			"Example:\n   matriarch slots reset cdc",
		Flags: []cli.Flag{
			group,
			&cli.BoolFlag{Name: "keep", Usage: "only clear the report: the consumer of the unsafe slot was not ahead"},
			&cli.DurationFlag{Name: "wait", Usage: "how long to wait for the new slot", Value: 30 * time.Second},
			&cli.BoolFlag{Name: "yes", Aliases: []string{"y"}, Usage: "has no effect: this command asks no question"},
		},
		Action: p.slotReset,
	}
}

func (p *program) slotReset(c *cli.Context) error {
	return p.onNamedSlot(c, func(cl cluster, state *fsm.State, id fsm.GroupID, s fsm.Slot) error {
		reset := fsm.SlotPut{Group: id, Slot: s, Anew: true}
		switch {
		case c.Bool("keep") && !s.IsUnsafe():
			return fmt.Errorf("slots reset: slot %s of group %d is not reported as unsafe: nothing was changed",
				s.Name, id)
		case c.Bool("keep"):
			keep := fsm.SlotClearUnsafe{Group: id, Name: s.Name, Epoch: s.Unsafe.Epoch}
			return carryOut(c, cl, keep, "slot %s of group %d is kept, and is no longer reported as unsafe", s.Name, id)
		case !s.IsUnsafe():
			return carryOut(c, cl, reset, "slot %s of group %d is made again where it is lost", s.Name, id)
		}
		if err := checkSlotIsIdle(c.Context, cl, state, id, s.Name); err != nil {
			return fmt.Errorf("slots reset: %w", err)
		}
		if err := submit(c, cl, reset); err != nil {
			return err
		}
		if err := awaitSlot(c, cl, id, s.Name); err != nil {
			return fmt.Errorf("slots reset: slot %s of group %d is not created again yet: %w", s.Name, id, err)
		}
		return done(c, "slot %s of group %d was created again: now copy the consumer's data again", s.Name, id)
	})
}

// checkSlotIsIdle returns an error unless the group's primary reports that no consumer uses the slot.
func checkSlotIsIdle(ctx context.Context, cl cluster, s *fsm.State, id fsm.GroupID, name string) error {
	primary, ok := s.Primary(id)
	if !ok {
		return fmt.Errorf("group %d has no primary: nothing was changed; see 'matriarch status'", id)
	}
	ctx, cancel := context.WithTimeout(ctx, slotReleaseTimeout)
	defer cancel()
	problem := fmt.Errorf("%s does not answer: nothing was changed", primary.Name)
	err := admin.Poll(ctx, admin.Often, func() (bool, error) {
		st, err := cl.StatusOf(ctx, primary)
		if err != nil || st.Self == nil {
			return false, nil //nolint:nilerr // The next attempt may succeed.
		}
		for _, slot := range st.Self.Slots {
			if slot.Name == name && slot.Active {
				problem = fmt.Errorf("slot %s is in use on %s: nothing was changed; stop its consumer first",
					name, primary.Name)
				return false, nil
			}
		}
		return true, nil
	})
	if err != nil {
		return problem
	}
	return nil
}

// slotReleaseTimeout is how long a primary may take to report that a stopped consumer has released its slot.
const slotReleaseTimeout = 3 * time.Second
