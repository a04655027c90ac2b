package switchover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/leader"
	"matriarch/internal/local/env"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// slowTransactionTime is how much longer an attempt to pause Citus waits for transactions in two cases. In a site
// switchover, their statements cross the link between the sites. A stopping node ends them if the pause fails.
const slowTransactionTime = 2 * time.Second

func choosePauseOptions(s *fsm.State, op *fsm.Operation) pause.Options {
	settings := s.Cluster.Settings
	options := pause.Options{
		Mode: pause.Mode(settings.CitusPause), LockTimeout: settings.PauseLockTimeout, Force: op.Force,
	}
	if s.Cluster.Sites.Moving || op.By.Kind == fsm.AuthorNodeStop {
		options.Grace = slowTransactionTime
	}
	return options
}

func (pl Planner) usesCitus(s *fsm.State) bool { return pl.Citus != nil && s.Cluster.Settings.Citus }

// checkPause returns an error if the cluster's clients cannot be paused for a switchover or restart in group g. Without
// Citus it does nothing.
func (pl Planner) checkPause(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) error {
	refusals, err := pl.listRefusals(ctx, term, s, g)
	return errlist.Join(err, joinRefusals(refusals, g.Op.ShardMoveWait > 0))
}

// previewPause is checkPause for a dry run. It also names the sessions whose locks would block the pause.
func (pl Planner) previewPause(ctx context.Context, term uint64, s *fsm.State, q leader.SwitchoverCheck) error {
	g := s.Groups[q.Group]
	refusals, err := pl.listRefusals(ctx, term, s, g)
	if q.WaitsForMoves && slices.ContainsFunc(refusals, isMove) { // The move's own locks would count as blockers.
		return joinRefusals(slices.DeleteFunc(refusals, isMove), true)
	}
	err = errlist.Join(err, joinRefusals(refusals, q.WaitsForMoves))
	if q.Force || ctx.Err() != nil {
		return err
	}
	return errlist.Join(err, pl.checkBlockers(ctx, s, g))
}

// listRefusals returns the reasons against pausing the clients. It first waits for a metadata sync that is under way.
func (pl Planner) listRefusals(
	ctx context.Context, term uint64, s *fsm.State, g fsm.Group,
) (refusals []pause.Refusal, _ error) {
	if !pl.usesCitus(s) {
		return nil, nil
	}
	ws, err := plan.WantAll(s)
	if err != nil {
		return nil, err
	}
	wctx, cancel := context.WithTimeout(ctx, citus.MetadataSyncTimeout)
	defer cancel()
	err = poll.Until(wctx, 5*poll.Interval, func() (bool, error) {
		refusals, err = pause.Check(ctx, pl.Citus, term, ws, g.ID)
		isFinal := slices.ContainsFunc(refusals, func(r pause.Refusal) bool { return r.Kind != pause.RefusalUnsynced })
		return len(refusals) == 0 || isFinal, err
	})
	if err != nil && wctx.Err() == nil {
		return nil, err
	}
	return refusals, nil
}

func isMove(r pause.Refusal) bool { return r.Kind == pause.RefusalMove }

// joinRefusals returns one error for all refusals, or nil if there are none.
func joinRefusals(refusals []pause.Refusal, waitsForMoves bool) error {
	if len(refusals) == 0 {
		return nil
	}
	var texts []string
	for _, r := range refusals {
		texts = append(texts, fmt.Sprintf("database %s: %s", r.Database, plan.JoinFindings(r.Findings)))
	}
	if slices.ContainsFunc(refusals, isMove) && !waitsForMoves {
		return message.Errorf("%s;\nHINT: use --wait-moves TIME to wait only for the running moves",
			message.Join(texts, "; "))
	}
	return errors.New(message.Join(texts, "; "))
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
	options := choosePauseOptions(s, g.Op)
	if !pl.usesCitus(s) || options.Mode == pause.ModeOff {
		pl.holdSessions(ctx, s, g)
		return nil, nil
	}
	ws, err := plan.WantAll(s, plan.SilentNodes(s, pl.Env.LastSeen(s))...)
	if err != nil {
		return nil, err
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
	return clientPause{h, pl.Env, g.ID != 0 && g.Op.Kind == fsm.Switchover}, nil
}

// clientPause holds the locks that keep Citus clients waiting during a switchover or restart. It implements
// leader.Pause.
type clientPause struct {
	*pause.Pause
	env         *env.Env
	movesWorker bool // The operation changes a worker's address in pg_dist_node.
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
	if err == nil && h.movesWorker {
		awaitReadersReplay(ctx, h.env, s)
	}
	return err
}

var errAbortedDuringMoves = errors.New("the operation was aborted while waiting for shard moves to finish")

// movesInterval is how often awaitMoves checks for shard moves. Each check opens a session.
const movesInterval = 500 * time.Millisecond

// deferMoves keeps Citus from starting further shard moves until ctx ends. The last delay then outlasts the pause of
// the clients, and lets the next primary of a rolling restart follow without waiting for another move.
func (pl Planner) deferMoves(ctx context.Context, term uint64) {
	isIdle := map[string]bool{} // Matriarch starts no rebalance during a switchover or restart.
	_ = poll.Every(ctx, movesInterval, func() {
		ws, _ := plan.WantAll(pl.Env.State()) // checkPause reports the error.
		for _, w := range ws {
			if isIdle[w.Database] {
				continue
			}
			hasTasks, err := pl.Citus.Admin.DeferMoves(ctx, term, w)
			if err != nil {
				pl.Env.Log.Debug("could not defer the shard moves, retrying", "error", err)
			}
			isIdle[w.Database] = err == nil && !hasTasks
		}
	})
}

// awaitMoves waits until no Citus shard move is running in any database. It returns an error if that takes longer than
// limit. If list fails, the moves that it found last still count. A failure alone is left to checkPause, which knows
// when it does not matter.
func awaitMoves(ctx context.Context, limit time.Duration, list func(context.Context) ([]plan.Finding, error)) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var moving []plan.Finding
	for {
		found, err := list(ctx)
		if err == nil || len(found) > 0 {
			moving = found
		}
		if len(moving) == 0 {
			return nil
		}
		if !poll.Sleep(ctx, movesInterval) {
			return fmt.Errorf("shards are still moving after %s: %s", fsm.FormatDuration(limit),
				plan.JoinFindings(moving))
		}
	}
}

// listMoves returns the running shard moves of all databases that answer, and the errors of the others.
func (pl Planner) listMoves(ctx context.Context) (moving []plan.Finding, _ error) {
	ws, err := plan.WantAll(pl.Env.State())
	for _, w := range ws {
		moves, movesErr := pl.Citus.Admin.MovesRunning(ctx, w)
		moving = append(moving, moves...)
		err = errors.Join(err, movesErr)
	}
	return moving, err
}
