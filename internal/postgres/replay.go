package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/poll"
	"matriarch/pgmanager"
)

// replayStableAfter is longer than wal_retrieve_retry_interval, so the startup process has tried every source of WAL.
const replayStableAfter = 150 * time.Millisecond

// Replayer implements agent.Replayer.
type Replayer struct{ server }

// FindWALEnd implements agent.Replayer. It does not wait for replay, because the WAL on disk will be replayed. The
// exception is WAL that the startup process has already rejected: then the replay position counts.
func (r *Replayer) FindWALEnd(ctx context.Context) (agent.WALEnd, error) {
	var replayed fsm.LSN
	var replayedSince time.Time
	for {
		o, err := r.observeReachable(ctx)
		switch {
		case err != nil:
			return agent.WALEnd{}, err
		case !o.InRecovery:
			return agent.WALEnd{}, errors.New("it is not a standby")
		case o.Receiver == nil:
			tl, end, err := r.pg.WAL.FindEnd(o.WALProgress())
			if err != nil {
				return agent.WALEnd{}, err
			}
			if !o.Settled || end == o.ReplayLSN {
				return r.addExtent(o, agent.WALEnd{Timeline: tl, LSN: end, ReplayBlocker: o.ReplayWaits})
			}
			if o.ReplayLSN != replayed {
				replayed, replayedSince = o.ReplayLSN, time.Now()
			} else if time.Since(replayedSince) >= replayStableAfter {
				return r.addExtent(o, agent.WALEnd{Timeline: o.Timeline, LSN: o.ReplayLSN})
			}
		}
		if !poll.Sleep(ctx, pollInterval) {
			return agent.WALEnd{}, fmt.Errorf("its walreceiver does not end: %w", ctx.Err())
		}
	}
}

// addExtent completes the description of the end of the WAL with the evidence of damage.
func (r *Replayer) addExtent(o pgmanager.Observation, end agent.WALEnd) (_ agent.WALEnd, err error) {
	end.Extent, err = r.pg.WAL.FindExtent(o.WALProgress(), end.LSN)
	return end, err
}

// FindTimelineFork implements agent.Replayer.
func (r *Replayer) FindTimelineFork(_ context.Context, tl fsm.Timeline) (fsm.Timeline, fsm.LSN, error) {
	history, err := r.pg.WAL.ReadHistory(tl)
	if err != nil {
		return 0, 0, err
	}
	parent, ok := history.Parent()
	if !ok {
		return 0, 0, fmt.Errorf("the data directory has no history of timeline %d", tl)
	}
	return parent.Timeline, parent.End, nil
}

// UnblockReplay implements agent.Replayer.
func (r *Replayer) UnblockReplay(ctx context.Context) error {
	terminated, err := r.pg.Server.UnblockReplay(ctx)
	if terminated > 0 {
		r.log.Warn("ended sessions that blocked replay before a promotion", "sessions", terminated)
	}
	return err
}
