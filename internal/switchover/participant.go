package switchover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/transport/rpc"
)

// participant prepares this node's PostgreSQL for a switchover in which it is the primary or the candidate.
type participant struct{ pg *pgmanager.Instance }

// HandleCalls registers the handlers of the RPCs with which the Raft leader prepares the old and the new primary for a
// switchover.
func HandleCalls(r *rpc.Router, pg *pgmanager.Instance) {
	Checkpoint.Handle(r, rpc.NoRequest(participant{pg}.checkpoint))
	WaitReplay.Handle(r, participant{pg}.awaitPosition)
}

// checkpoint runs a checkpoint, or a restartpoint on a standby, and returns the server's WAL position.
func (p participant) checkpoint(ctx context.Context) (at Position, err error) {
	p.pg.Startup.CheckFiles(ctx) // The former primary restarts while clients wait.
	if err := p.pg.Server.Checkpoint(ctx); err != nil {
		return at, err
	}
	o := p.pg.Monitor.Observe(ctx)
	switch {
	case !o.Reachable:
		return at, errors.New("PostgreSQL is not responding: " + o.Reason)
	case o.InRecovery:
		at = Position{LSN: o.ReceiveLSN, Standby: true, Streaming: o.Receiver != nil}
		at.Replay, err = p.awaitReplay(ctx, o.ReceiveLSN)
		return at, err
	}
	return Position{LSN: o.CurrentLSN}, nil
}

// receiveTimeout is how long a switchover candidate may take to receive the WAL by which it lags, which is at most
// decide.MaxPlannedLag bytes.
const receiveTimeout = 5 * time.Second

// awaitPosition waits until this standby has received and replayed the WAL up to targetLSN. If the standby does not get
// there in time, the first result says why.
func (p participant) awaitPosition(ctx context.Context, targetLSN fsm.LSN) (why string, err error) {
	var o pgmanager.Observation
	wait, cancel := context.WithTimeout(ctx, receiveTimeout)
	defer cancel()
	if poll.Until(wait, poll.Interval, func() (bool, error) {
		o = p.pg.Monitor.Observe(wait)
		return o.Position >= targetLSN || o.ReplayPaused, nil
	}) != nil {
		return fmt.Sprintf("has not received its primary's WAL up to %s within %s: "+
			"check its walreceiver, its disk and the network", targetLSN, fsm.FormatDuration(receiveTimeout)), ctx.Err()
	}
	if why = o.ReplayWaits; !o.ReplayPaused {
		why, err = p.awaitReplay(ctx, o.Position)
	}
	if why != "" {
		why = "is behind in WAL replay: " + why
	}
	return why, err
}

// replayTimeout is how long a switchover candidate may take to replay the WAL that it has received. During the
// switchover, clients would have to wait for that replay.
const replayTimeout = 2 * time.Second

// awaitReplay waits until this standby has replayed the WAL up to targetLSN. If the standby does not get there in time,
// the first result says why.
func (p participant) awaitReplay(ctx context.Context, targetLSN fsm.LSN) (why string, err error) {
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	err = poll.Until(ctx, poll.Interval, func() (bool, error) {
		o := p.pg.Monitor.Observe(ctx)
		if !o.Reachable {
			return false, nil
		}
		why = cmp.Or(o.ReplayWaits,
			fmt.Sprintf("replay is at LSN %s and must reach %s; wait until the standby has caught up",
				o.ReplayLSN, targetLSN))
		return o.ReplayLSN >= targetLSN, nil
	})
	switch {
	case err == nil:
		return "", nil
	case ctx.Err() != nil && why != "":
		return why, nil
	}
	return "", err
}
