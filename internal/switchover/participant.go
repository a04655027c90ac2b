package switchover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/transport/rpc"
)

// participant prepares this node's PostgreSQL for a switchover in which it is the primary or the candidate.
type participant struct{ pg *pgmanager.Instance }

// HandleCalls registers the handlers of the RPCs with which the Raft leader prepares the old and the new primary for a
// switchover.
func HandleCalls(r *rpc.Router, pg *pgmanager.Instance, requestSlotCopies func(fsm.Epoch) ([]string, int64)) {
	admin.Checkpoint.Handle(r, rpc.NoRequest(participant{pg}.checkpoint))
	PadWAL.Handle(r, rpc.NoRequest(pg.Server.PadSegment))
	WaitReplay.Handle(r, participant{pg}.awaitPosition)
	AwaitLockHolders.Handle(r, pg.Server.AwaitLockHolders)
	CopySlots.Handle(r, func(_ context.Context, e fsm.Epoch) (copies SlotCopies, _ error) {
		copies.Usable, copies.Progress = requestSlotCopies(e)
		return copies, nil
	})
}

// checkpoint prepares the server's shutdown, and returns its WAL position.
func (p participant) checkpoint(ctx context.Context) (at admin.Position, err error) {
	p.pg.Startup.CheckFiles(ctx) // The former primary restarts while clients wait.
	if err := p.pg.Checkpointer.PrepareShutdown(ctx); err != nil {
		return at, err
	}
	o := p.pg.Monitor.Observe(ctx)
	switch {
	case !o.Reachable:
		return at, errors.New("PostgreSQL is not responding: " + o.Reason)
	case o.InRecovery:
		return admin.Position{LSN: o.ReceiveLSN, Standby: true}, nil
	}
	return admin.Position{LSN: o.CurrentLSN}, nil
}

// replayStallLimit is for how long a switchover candidate that is behind may replay no WAL.
const replayStallLimit = 5 * time.Second

// awaitPosition waits until this standby has replayed the WAL up to targetLSN, and all that it has received so far. If
// the standby stops advancing, the first result says why.
func (p participant) awaitPosition(ctx context.Context, targetLSN fsm.LSN) (why string, err error) {
	var last pgmanager.Observation
	var replayed atomic.Uint64
	err = poll.WhileAdvancing(ctx, replayStallLimit, replayed.Load, func(ctx context.Context) error {
		return poll.Until(ctx, poll.Interval, func() (bool, error) {
			o := p.pg.Monitor.Observe(ctx)
			if !o.Reachable {
				last.Reason = o.Reason
				return false, nil
			}
			if !last.Reachable {
				targetLSN = max(targetLSN, o.ReceiveLSN)
			}
			last = o
			replayed.Store(uint64(o.ReplayLSN))
			return o.ReplayLSN >= targetLSN || o.ReplayPaused, nil
		})
	})
	switch {
	case !poll.IsStalled(err) && !last.ReplayPaused:
		return "", err
	case !last.Reachable:
		return "does not answer: " + last.Reason, nil
	case last.Position < targetLSN && last.ReplayWaits == "":
		return fmt.Sprintf("has not received its primary's WAL up to %s, and has made %v: "+
			"check its walreceiver, its disk and the network", targetLSN, err), nil
	}
	return "is behind in WAL replay: " + cmp.Or(last.ReplayWaits,
		fmt.Sprintf("replay is at LSN %s and must reach %s; wait until the standby has caught up",
			last.ReplayLSN, targetLSN)), nil
}
