package pgadapter

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgwal"
	"matriarch/transport/rpc"
)

// replayStableAfter is how long the replay position must stand still before it counts as final. It is longer than
// wal_retrieve_retry_interval, so the startup process has tried every source of WAL by then.
const replayStableAfter = 150 * time.Millisecond

// ReadWAL is the RPC that returns a chunk of a member's WAL.
var ReadWAL = rpc.Declare(rpc.Call[pgwal.Chunk, []byte]{
	Name: "read_wal", Timeout: 10 * time.Second, Purpose: "read the node's WAL for an election",
	Allowed: rpc.DatabaseNode,
})

// copyRound is how long one request copies WAL from another member.
const copyRound = 20 * time.Second

// Replayer inspects the WAL of the local standby, and unblocks its replay. It implements agent.Replayer.
type Replayer struct {
	server
	host *HostKeeper
}

// FindWALEnd waits until the walreceiver has exited, and returns the end of the WAL on the standby's disk. It does not
// wait for replay to reach that position, because a promotion replays all WAL on disk anyway. The exception is WAL that
// an idle startup process does not replay, because the WAL is invalid or the process is suspended. In that case
// FindWALEnd returns the replay position. It first repairs what an interrupted timeline switch has left in pg_wal.
func (r *Replayer) FindWALEnd(ctx context.Context) (agent.WALEnd, error) {
	if _, err := r.observeReachable(ctx); err != nil { // A long start must not use up firstCheckLimit.
		return agent.WALEnd{}, err
	}
	hostFault, err := r.host.checkForElection(ctx, time.Now())
	if err != nil {
		return agent.WALEnd{}, err
	}
	var replayed fsm.LSN
	var replayedSince time.Time
	for {
		o, err := r.observeReachable(ctx)
		switch {
		case err != nil:
			return agent.WALEnd{}, err
		case !o.InRecovery:
			return agent.WALEnd{}, errors.New("PostgreSQL is not running as a standby")
		case o.Receiver == nil:
			if err := r.pg.WAL.CompleteFirstSegment(o.WALProgress().SegmentSize); err != nil {
				return agent.WALEnd{}, err
			}
			tl, end, err := r.pg.WAL.FindEnd(o.WALProgress())
			if err != nil {
				return agent.WALEnd{}, err
			}
			if !o.Settled || end == o.ReplayLSN {
				return r.completeWALEnd(o, agent.WALEnd{
					Timeline: tl, LSN: end, Backlog: int64(end - o.ReplayLSN), ReplayBlocker: o.ReplayWaits,
					HostFault: hostFault,
				})
			}
			if o.ReplayLSN != replayed {
				replayed, replayedSince = o.ReplayLSN, time.Now()
			} else if time.Since(replayedSince) >= replayStableAfter {
				stalled, err := r.completeWALEnd(o,
					agent.WALEnd{Timeline: o.Timeline, LSN: o.ReplayLSN, HostFault: hostFault})
				stalled.Extent.Unreplayed = end
				return stalled, err
			}
		}
		if !poll.Sleep(ctx, pollInterval) {
			return agent.WALEnd{}, fmt.Errorf("the walreceiver process has not exited: %w", ctx.Err())
		}
	}
}

// completeWALEnd returns the argument end with its field Extent filled in. Extent records any evidence that the WAL
// once continued beyond the last readable record, which would mean that WAL was lost or damaged.
func (r *Replayer) completeWALEnd(o pgmanager.Observation, end agent.WALEnd) (_ agent.WALEnd, err error) {
	end.Extent, err = r.pg.WAL.FindExtent(o.WALProgress(), end.LSN)
	return end, err
}

// ExtendWAL appends the WAL of the member from to this standby's, which ends as the answer own says. It stops without
// an error after copyRound, so that the election sees the progress of a long copy.
func (r *Replayer) ExtendWAL(
	ctx context.Context, own, from decide.Recruit, fetch func(context.Context, pgwal.Chunk) ([]byte, error),
) error {
	if own.Timeline != from.Timeline || own.Lineage != from.Lineage {
		return fmt.Errorf("cannot append WAL of timeline %d: this node has another history", from.Timeline)
	}
	o, err := r.observeReachable(ctx)
	if err != nil {
		return err
	}
	round, cancel := context.WithTimeout(ctx, copyRound)
	defer cancel()
	start := max(own.LSN, own.Extent.Unreplayed)
	err = r.pg.WAL.Extend(round, own.Timeline, start, from.LSN, o.WALProgress().SegmentSize, fetch)
	// Until the startup process looks into pg_wal again, FindWALEnd would regard the new WAL as unreadable.
	for err == nil && o.Settled && o.ReplayLSN <= own.LSN && poll.Sleep(round, pollInterval) {
		o, err = r.observeReachable(round)
	}
	if round.Err() != nil {
		return ctx.Err()
	}
	return err
}

// FindTimelineFork reads the history file of timeline tl. It returns the parent timeline and the position at which tl
// branched off.
func (r *Replayer) FindTimelineFork(_ context.Context, tl fsm.Timeline) (fsm.Timeline, fsm.LSN, error) {
	history, err := r.pg.WAL.ReadHistory(tl)
	if err != nil {
		return 0, 0, err
	}
	parent, ok := history.Parent()
	if !ok {
		return 0, 0, fmt.Errorf("the data directory has no history file for timeline %d", tl)
	}
	return parent.Timeline, parent.End, nil
}

// UnblockReplay resumes a paused replay, and terminates the sessions that conflict with recovery.
func (r *Replayer) UnblockReplay(ctx context.Context) error {
	terminated, err := r.pg.Server.UnblockReplay(ctx)
	if terminated > 0 {
		r.log.Warn("terminated sessions that blocked WAL replay before a promotion", "sessions", terminated)
	}
	return err
}
