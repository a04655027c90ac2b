package pgadapter

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
)

// replayStableAfter is how long the replay position must stand still before it counts as final. It is longer than
// wal_retrieve_retry_interval, so the startup process has tried every source of WAL by then.
const replayStableAfter = 150 * time.Millisecond

// Replayer inspects the WAL of the local standby, and unblocks its replay. It implements agent.Replayer.
type Replayer struct{ server }

// FindWALEnd waits until the walreceiver has exited, and returns the end of the WAL on the standby's disk. It does not
// wait for replay to reach that position, because a promotion replays all WAL on disk anyway. The exception is WAL that
// an idle startup process does not replay, because the WAL is invalid or the process is suspended. In that case
// FindWALEnd returns the replay position.
func (r *Replayer) FindWALEnd(ctx context.Context) (agent.WALEnd, error) {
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
			tl, end, err := r.pg.WAL.FindEnd(o.WALProgress())
			if err != nil {
				return agent.WALEnd{}, err
			}
			if !o.Settled || end == o.ReplayLSN {
				return r.completeWALEnd(o, agent.WALEnd{
					Timeline: tl, LSN: end, Backlog: int64(end - o.ReplayLSN), ReplayBlocker: o.ReplayWaits,
				})
			}
			if o.ReplayLSN != replayed {
				replayed, replayedSince = o.ReplayLSN, time.Now()
			} else if time.Since(replayedSince) >= replayStableAfter {
				stalled, err := r.completeWALEnd(o, agent.WALEnd{Timeline: o.Timeline, LSN: o.ReplayLSN})
				stalled.Extent.Unreplayed = end
				return stalled, err
			}
		}
		if !poll.Sleep(ctx, pollInterval) {
			return agent.WALEnd{}, fmt.Errorf("the walreceiver process has not exited: %w", ctx.Err())
		}
	}
}

// completeWALEnd returns the argument end with its fields CollationMismatch and Extent filled in. Extent records any
// evidence that the WAL once continued beyond the last readable record, which would mean that WAL was lost or damaged.
func (r *Replayer) completeWALEnd(o pgmanager.Observation, end agent.WALEnd) (_ agent.WALEnd, err error) {
	end.CollationMismatch = o.Conditions.Find(fsm.CollationMismatch)
	end.Extent, err = r.pg.WAL.FindExtent(o.WALProgress(), end.LSN)
	return end, err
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
