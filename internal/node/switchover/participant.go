package switchover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/peer"
	"matriarch/pgmanager"
	"matriarch/rpc"
)

// participant prepares this node's PostgreSQL for a switchover in which it is the primary or the candidate.
type participant struct{ pg *pgmanager.Instance }

// HandleCalls registers the handlers of the calls that a Planner makes on the members of a group.
func HandleCalls(r *rpc.Router, pg *pgmanager.Instance) {
	peer.Checkpoint.Handle(r, rpc.NoRequest(participant{pg}.writeOut))
	peer.WaitReplay.Handle(r, participant{pg}.reach)
}

// writeOut runs a checkpoint, on a standby a restart point.
func (n participant) writeOut(ctx context.Context) (at peer.Position, err error) {
	if err := n.pg.Server.StartFreshSegment(ctx); err != nil {
		return peer.Position{}, err
	}
	n.pg.Startup.CheckFiles(ctx) // a former primary starts again while clients wait
	if err := n.pg.Server.Checkpoint(ctx); err != nil {
		return peer.Position{}, err
	}
	o := n.pg.Monitor.Observe(ctx)
	switch {
	case !o.Reachable:
		return peer.Position{}, errors.New("PostgreSQL does not answer: " + o.Reason)
	case o.InRecovery:
		at = peer.Position{LSN: o.ReceiveLSN, Standby: true, Streaming: o.Receiver != nil}
		at.Replay, err = n.awaitReplay(ctx, o.ReceiveLSN)
		return at, err
	}
	return peer.Position{LSN: o.CurrentLSN}, nil
}

// receiveLimit is how long a candidate may take to receive decide.MaxPlannedLag.
const receiveLimit = 5 * time.Second

// reach waits until this standby has received and replayed the WAL up to a position, or says what it has not done.
func (n participant) reach(ctx context.Context, to fsm.LSN) (why string, err error) {
	var o pgmanager.Observation
	wait, cancel := context.WithTimeout(ctx, receiveLimit)
	defer cancel()
	if admin.Poll(wait, admin.Often, func() (bool, error) {
		o = n.pg.Monitor.Observe(wait)
		return o.Position >= to || o.ReplayPaused, nil
	}) != nil {
		return fmt.Sprintf("has not received its primary's WAL up to %s within %s: check its walreceiver, its disk and the network", to, receiveLimit), ctx.Err()
	}
	if why = o.ReplayWaits; !o.ReplayPaused {
		why, err = n.awaitReplay(ctx, o.Position)
	}
	if why != "" {
		why = "does not keep up with replay: " + why
	}
	return why, err
}

// replayLimit is how long a candidate may take to replay what it has received: clients would wait for it.
const replayLimit = 2 * time.Second

// awaitReplay waits until a standby has replayed the log up to a position, or says what is in the way.
func (n participant) awaitReplay(ctx context.Context, to fsm.LSN) (why string, err error) {
	ctx, cancel := context.WithTimeout(ctx, replayLimit)
	defer cancel()
	err = admin.Poll(ctx, admin.Often, func() (bool, error) {
		o := n.pg.Monitor.Observe(ctx)
		if !o.Reachable {
			return false, nil
		}
		why = o.ReplayWaits
		if why == "" {
			why = fmt.Sprintf("replay is at %s of %s; wait until it has caught up", o.ReplayLSN, to)
		}
		return o.ReplayLSN >= to, nil
	})
	switch {
	case err == nil:
		return "", nil
	case ctx.Err() != nil && why != "":
		return why, nil
	}
	return "", err
}
