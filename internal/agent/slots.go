package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/pgformat"
)

// slotInterval is the time between two reconciliations of the replication slots. After a failover, a slot's
// consumer may again receive the changes that it confirmed within the last interval.
const slotInterval = 2 * time.Second

// retentionStep is how many bytes of WAL the retention slot must retain before it is worth advancing.
const retentionStep = 1 << 20

// slotKeeper maintains the group's slots and their copies, and advances the retention slot and the unused slots of
// cascading standbys. It runs in the background, so it delays no decision. It sends no query if there is nothing to do.
type slotKeeper struct {
	*env
	pg   SlotManager
	jobs *jobwatch.Tracker

	hadSlots bool // The last reconciliation found slots, so one more must clean up after them.
}

func (k *slotKeeper) run(ctx context.Context) {
	lastLogged := ""
	for poll.Tick(ctx, slotInterval) {
		err := k.reconcile(ctx)
		k.jobs.Record(fsm.JobSlots, err)
		switch {
		case err == nil:
			lastLogged = ""
		case err.Error() != lastLogged && ctx.Err() == nil:
			lastLogged = err.Error()
			k.log.Warn("could not update replication slots, will try again", "error", err)
		}
	}
}

// reconcile updates the replication slots once. It does nothing while a job is running, or unless the server is the
// primary or a standby of the group's current epoch.
func (k *slotKeeper) reconcile(ctx context.Context) error {
	snap, s := k.snapshot.Load(), k.control.State()
	if snap == nil || snap.View.Job != "" || !snap.View.PG.Reachable {
		return nil
	}
	v, g := snap.View, k.control.group(s)
	primary, isOpen := s.Primary(g.ID)
	hasSlots := len(g.Slots)+len(g.OtherSlots) > 0 ||
		slices.ContainsFunc(snap.Observed.Slots, func(x decide.ObservedSlot) bool { return x.Type == fsm.Logical })
	hasCascade := slices.ContainsFunc(s.Members(g.ID), func(n fsm.Node) bool {
		return s.EffectiveTags(n).ReplicateFrom != ""
	})
	retainsWAL := slices.ContainsFunc(snap.Observed.Slots, func(slot decide.ObservedSlot) bool {
		return slot.Name == pgformat.RetentionSlot && slot.Retained >= retentionStep
	})
	if !isOpen || !hasSlots && !k.hadSlots && !hasCascade && !retainsWAL {
		return nil
	}
	isCurrent := (v.PG.Streaming || v.Conf.NoStream) && v.Conf.Epoch == g.Epoch
	if primary.ID == k.self {
		isCurrent = v.StateIsFresh && v.Sentinel.Primary && v.Sentinel.Epoch == g.Epoch
	}
	if !isCurrent {
		return nil
	}
	k.hadSlots = hasSlots
	commands, err := k.pg.ReconcileSlots(ctx, k.control.topology(s), primary)
	for _, cmd := range commands {
		err = cmp.Or(err, k.control.submit(ctx, cmd))
	}
	return err
}

// submitPromotion records a promotion, with the logical slots that the server does not have. A later check could miss
// a loss, because some consumers create a missing slot again by themselves.
func (e *env) submitPromotion(ctx context.Context, slots SlotManager, t Topology, c fsm.Promoted) (err error) {
	c.MissingSlots, err = slots.ListMissingSlots(ctx, t)
	if err != nil {
		return fmt.Errorf("could not check the logical replication slots: %w", err)
	}
	return e.control.submit(ctx, c)
}
