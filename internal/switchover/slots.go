package switchover

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/transport/rpc"
)

const (
	// slotQueryTimeout limits the query for the primary's slots.
	slotQueryTimeout = 2 * time.Second
	// slotCopyStallLimit is how long a switchover waits for a candidate that makes no progress with its copies.
	slotCopyStallLimit = time.Minute
	slotPollInterval   = 250 * time.Millisecond
	// slotDropLimit is how long a switchover waits for the candidate to drop a copy. PostgreSQL can take 30 s.
	slotDropLimit = 35 * time.Second
	// stopStallLimit replaces slotCopyStallLimit for a stopping node, which by default tolerates a stall of 30 s.
	stopStallLimit = 20 * time.Second
	// copyWatchInterval is how often a standby is asked for the progress of its copies.
	copyWatchInterval = time.Second
)

// listLogicalSlots returns the primary's logical slots. It asks the server, because the cluster state lists a new slot
// only after a few seconds.
func (pl Planner) listLogicalSlots(ctx context.Context, s *fsm.State, g fsm.Group) []fsm.Slot {
	ctx, cancel := context.WithTimeout(ctx, slotQueryTimeout)
	defer cancel()
	slots, err := pl.ListSlots(ctx, s.Nodes[g.Lease.Holder])
	if err != nil { // A switchover may be the remedy for a primary that refuses sessions.
		slots = slices.DeleteFunc(g.ListSlots(), func(slot fsm.Slot) bool { return slot.WasLost() || !slot.Created })
	}
	return slices.DeleteFunc(slots, func(slot fsm.Slot) bool {
		isDropped := slices.ContainsFunc(g.Slots, func(permanent fsm.Slot) bool {
			return permanent.Name == slot.Name && permanent.Dropped && !permanent.Gone
		})
		return slot.Type != fsm.Logical || isDropped
	})
}

// checkSlots returns an error if the primary has logical slots that no standby copies.
func (pl Planner) checkSlots(ctx context.Context, s *fsm.State, g fsm.Group) error {
	slots := pl.listLogicalSlots(ctx, s, g)
	if names := g.ListUnprotectedSlots(slots); len(names) > 0 && s.Cluster.ActiveProtocol < fsm.SlotCopiesProtocol {
		return refusal{fsm.ReasonSlotsUnprotected.With(message.List(names))}
	}
	if names := g.ListExcessSlots(slots); len(names) > 0 {
		return refusal{fsm.ReasonExcessSlots.With(message.List(names))}
	}
	var names []string
	for _, slot := range slots {
		if slot.IsForTableSync() {
			names = append(names, slot.Name)
		}
	}
	if len(names) > 0 {
		return refusal{fsm.ReasonTablesSyncing.With(message.List(names))}
	}
	return nil
}

// awaitSlotCopies has the candidate copy the primary's logical slots, and waits until it could take over with them. The
// candidate may restart for that. If it fails, only a switchover that is forced, or that a stopping node needs, goes
// on. The promotion then reports the lost slots.
func (pl Planner) awaitSlotCopies(ctx context.Context, s *fsm.State, g fsm.Group, to fsm.NodeID) error {
	if g.Op.FromUnhealthy {
		return nil
	}
	if s.Cluster.ActiveProtocol < fsm.SlotCopiesProtocol { // The candidate may not know the call CopySlots.
		if n := s.Nodes[to]; decide.MissesSlotCopies(n) && !g.Op.Force {
			return refusal{fsm.ReasonSlotsNotCopied.With(n.Name, n.Report.Conditions.Find(fsm.SlotCopiesMissing))}
		}
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var steps atomic.Int64
	go CountCopySteps(ctx, pl.Env.Router, s.Nodes[to], &steps)
	var missing []string
	hasWaited := false
	began := time.Now()
	lastProgress, stallLimit := began, slotCopyStallLimit
	if g.Op.By.Kind == fsm.AuthorNodeStop {
		stallLimit = stopStallLimit
	}
	err := poll.Until(ctx, slotPollInterval, func() (bool, error) {
		slots := slices.DeleteFunc(pl.listLogicalSlots(ctx, s, g), fsm.Slot.IsForTableSync)
		copies, _ := CopySlots.Send(ctx, pl.Env.Router, s.Nodes[to], g.Epoch) // Without an answer, all are missing.
		// The copy of a slot that was just dropped would become a slot again.
		awaitsDrop := time.Since(began) < min(slotDropLimit, stallLimit) && slices.ContainsFunc(copies.Usable,
			func(name string) bool {
				return !slices.ContainsFunc(slots, func(s fsm.Slot) bool { return s.Name == name })
			})
		missing = nil
		for _, slot := range slots {
			if !slices.Contains(copies.Usable, slot.Name) {
				missing = append(missing, slot.Name)
			}
		}
		if steps.Swap(0) > 0 {
			lastProgress = time.Now()
		}
		hasWaited = hasWaited || len(missing) > 0
		var unfit error
		if hasWaited { // A standby that has restarted must become synchronous again.
			now := pl.Env.State()
			_, unfit = decide.ChooseSwitchoverCandidate(now, now.Groups[g.ID], to, pl.Env.LastSeen(now))
		}
		if time.Since(lastProgress) > stallLimit {
			return true, unfit
		}
		return len(missing) == 0 && unfit == nil && !awaitsDrop, nil
	})
	if err != nil || len(missing) == 0 || g.Op.Force || g.Op.By.Kind == fsm.AuthorNodeStop {
		return err
	}
	return refusal{fsm.ReasonSlotsNotCopied.With(s.Name(to), fsm.SlotCopiesMissing.With(message.List(missing)))}
}

// CountCopySteps increments steps whenever a standby has advanced with its copies of logical slots, until ctx ends.
func CountCopySteps(ctx context.Context, sender rpc.Sender, standby fsm.Node, steps *atomic.Int64) {
	var progress copyProgress
	for poll.Sleep(ctx, copyWatchInterval) {
		copies, _ := CopySlots.Send(ctx, sender, standby, fsm.Epoch{}) // The zero epoch requests no copy.
		if raise(&progress.copies, copies.Progress) {
			steps.Add(1)
		}
		st, err := admin.Status.Send(ctx, sender, standby, rpc.None{})
		if err == nil && st.Self != nil && progress.observeRestart(st.Self.Report, st.Checkpoint) {
			steps.Add(1)
		}
	}
}

// copyProgress has the highest values that a standby has reached while it copies logical slots.
type copyProgress struct {
	copies, written, diskWrites, replayed, position int64

	states       []fsm.NodeState // the states of its restart so far
	hasRestarted bool
}

// observeRestart reports whether the restart that loads the copies has advanced. Only the first restart counts, because
// a standby whose copy fails restarts again and again.
func (p *copyProgress) observeRestart(r fsm.Report, checkpoint pgmanager.CheckpointProgress) bool {
	isRestarting := r.State != fsm.StateStreaming || checkpoint.IsAwaited
	if p.hasRestarted || !isRestarting {
		p.hasRestarted = slices.ContainsFunc(p.states, func(s fsm.NodeState) bool { return s != fsm.StateStreaming })
		return false
	}
	isNewState := !slices.Contains(p.states, r.State)
	if isNewState {
		p.states = append(p.states, r.State)
	}
	return slices.Contains([]bool{
		isNewState, raise(&p.written, checkpoint.Written), raise(&p.diskWrites, int64(checkpoint.DiskWrites)),
		raise(&p.replayed, r.Replayed), !checkpoint.IsAwaited && raise(&p.position, int64(r.Replay)),
	}, true)
}

// raise stores a value if it exceeds the highest one so far, and reports whether it does.
func raise(highest *int64, value int64) bool {
	isHigher := value > *highest
	*highest = max(*highest, value)
	return isHigher
}
