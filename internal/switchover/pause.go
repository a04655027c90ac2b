package switchover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/leader"
	"matriarch/internal/local/env"
	"matriarch/internal/util/poll"
)

// crossSiteTransactionTime is how long a transaction may take during a site switchover, when its statements and commits
// cross the link between the sites.
const crossSiteTransactionTime = 2 * time.Second

func (pl Planner) usesCitus(s *fsm.State) bool { return pl.Citus != nil && s.Cluster.Settings.Citus }

// checkPause returns an error if the cluster's clients cannot be paused for a switchover or restart in group g. Without
// Citus it does nothing.
func (pl Planner) checkPause(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) error {
	if !pl.usesCitus(s) {
		return nil
	}
	ws, err := plan.WantAll(s)
	if err != nil {
		return err
	}
	var refusals []pause.Refusal
	wctx, cancel := context.WithTimeout(ctx, citus.MetadataSyncTimeout)
	defer cancel()
	err = poll.Until(wctx, 5*poll.Interval, func() (bool, error) {
		refusals, err = pause.Check(ctx, pl.Citus, term, ws, g.ID)
		isFinal := slices.ContainsFunc(refusals, func(r pause.Refusal) bool { return r.Kind != pause.RefusalUnsynced })
		return len(refusals) == 0 || isFinal, err
	})
	if err != nil && wctx.Err() == nil {
		return err
	}
	if len(refusals) == 0 {
		return nil
	}
	var texts []string
	for _, r := range refusals {
		texts = append(texts, fmt.Sprintf("database %s: %s", r.Database, plan.JoinFindings(r.Findings)))
	}
	return errors.New(strings.Join(texts, "; "))
}

// checkBlockers returns an error that names the sessions whose locks would keep a switchover in group g from pausing
// the clients.
func (pl Planner) checkBlockers(ctx context.Context, s *fsm.State, g fsm.Group) error {
	mode := pause.Mode(s.Cluster.Settings.CitusPause)
	if !pl.usesCitus(s) || mode == pause.ModeOff {
		return nil
	}
	ws, err := plan.WantAll(s)
	if err != nil {
		return err
	}
	return pause.CheckBlockers(ctx, pl.Citus, ws, g.ID, mode)
}

// Pause holds the proxies' movable sessions. It then blocks the distributed queries of Citus clients for a switchover
// or restart, by taking a lock on pg_dist_node. The result releases the lock. The result is nil if the cluster does not
// use Citus, or if the setting citus_pause is off.
func (pl Planner) Pause(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) (leader.Pause, error) {
	mode := pause.Mode(s.Cluster.Settings.CitusPause)
	if !pl.usesCitus(s) || mode == pause.ModeOff {
		pl.holdSessions(ctx, s, g)
		return nil, nil
	}
	ws, err := plan.WantAll(s, plan.SilentNodes(s, pl.Env.LastSeen(s))...)
	if err != nil {
		return nil, err
	}
	options := pause.Options{Mode: mode, LockTimeout: s.Cluster.Settings.PauseLockTimeout, Force: g.Op.Force}
	if s.Cluster.Sites.Moving {
		options.Grace = crossSiteTransactionTime
	}
	h, err := pause.Prepare(ctx, pl.Citus, term, ws, g.ID, options)
	if err != nil {
		return nil, err
	}
	next, err := plan.ParseAddr(s.Nodes[g.Op.To].Postgres)
	if err == nil {
		err = h.Warm(ctx, next)
	}
	if err != nil {
		pl.Env.Log.Debug("could not connect to the switchover candidate before pausing queries", "error", err)
	}
	pl.holdSessions(ctx, s, g) // The lock on pg_dist_node would keep open transactions from finishing.
	if err := h.Hold(ctx); err != nil {
		h.Cancel()
		return nil, err
	}
	for _, b := range h.Ended() {
		pl.Env.Log.Warn("terminated a transaction that blocked the switchover or restart", "blocker",
			plan.DescribeHolder(b.LockHolder))
	}
	go func() { // The goroutine ends with the pause.
		if err := h.Stage(ws, next); err != nil {
			pl.Env.Log.Info("could not update pg_dist_node before the promotion, will update it afterwards", "error",
				err)
		}
	}()
	return clientPause{h, pl.Env}, nil
}

// clientPause holds the locks that keep Citus clients waiting during a switchover or restart. It implements
// leader.Pause.
type clientPause struct {
	*pause.Pause
	env *env.Env
}

// Resume updates pg_dist_node to match s, and lets the paused clients continue.
func (h clientPause) Resume(ctx context.Context, s *fsm.State) error {
	ws, err := plan.WantAll(s, plan.SilentNodes(s, h.env.LastSeen(s))...)
	if err != nil {
		h.Cancel()
		return err
	}
	t, err := h.Pause.Resume(ctx, ws)
	h.env.Log.Info("resumed the queries that were paused for a switchover or restart",
		"lock_time", fsm.FormatDuration(t.Lock), "stage_time", fsm.FormatDuration(t.Rows), "commit_time",
		fsm.FormatDuration(t.Write), "paused_for", fsm.FormatDuration(t.Held))
	return err
}

var errAbortedDuringMoves = errors.New("the operation was aborted while waiting for shard moves to finish")

// movesInterval is how often awaitMoves checks for shard moves. Each check opens a session.
const movesInterval = 500 * time.Millisecond

// awaitMoves waits until no Citus shard move is running in any database. It returns an error if that takes longer than
// ShardMoveWait.
func (pl Planner) awaitMoves(ctx context.Context, g fsm.Group) error {
	ctx, cancel := context.WithTimeout(ctx, g.Op.ShardMoveWait)
	defer cancel()
	for {
		moving, err := pl.listMoves(ctx, pl.Env.State())
		if err == nil && len(moving) == 0 {
			return nil
		}
		if poll.Sleep(ctx, movesInterval) {
			continue
		}
		if err != nil {
			return fmt.Errorf("could not determine within %s whether shards are moving: %w",
				fsm.FormatDuration(g.Op.ShardMoveWait), err)
		}
		return fmt.Errorf("shards are still moving after %s: %s",
			fsm.FormatDuration(g.Op.ShardMoveWait), plan.JoinFindings(moving))
	}
}

func (pl Planner) listMoves(ctx context.Context, s *fsm.State) ([]plan.Finding, error) {
	ws, err := plan.WantAll(s)
	if err != nil {
		return nil, err
	}
	var out []plan.Finding
	for _, w := range ws {
		moves, err := pl.Citus.Admin.MovesRunning(ctx, w)
		if err != nil {
			return nil, err
		}
		out = append(out, moves...)
	}
	return out, nil
}
