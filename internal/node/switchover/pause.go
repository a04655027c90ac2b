package switchover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/leader"
)

// syncedLimit is how long a check waits for Citus' daemon, which writes the metadata of workers some seconds after each change of a primary.
const syncedLimit = 30 * time.Second

// checkPause looks whether the clients of the cluster can be made to wait for a change in group g. Without Citus there is nothing to do.
func (n Planner) checkPause(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) error {
	if n.Citus == nil || !s.Cluster.Settings.Citus {
		return nil
	}
	ws, err := plan.WantAll(s)
	if err != nil {
		return err
	}
	var refusals []pause.Refusal
	wctx, cancel := context.WithTimeout(ctx, syncedLimit)
	defer cancel()
	err = admin.Poll(wctx, 5*admin.Often, func() (bool, error) {
		refusals, err = pause.Check(n.Citus, ctx, term, ws, g.ID)
		synced := slices.ContainsFunc(refusals, func(r pause.Refusal) bool { return r.Kind != pause.RefusalUnsynced })
		return len(refusals) == 0 || synced, err
	})
	if err != nil && wctx.Err() == nil {
		return err
	}
	var out []string
	for _, r := range refusals {
		out = append(out, r.String())
	}
	if len(out) > 0 {
		return errors.New(strings.Join(out, "; "))
	}
	return nil
}

// inTheWay says whom a pause for a change in group g would have to wait for now.
func (n Planner) inTheWay(ctx context.Context, s *fsm.State, g fsm.Group) error {
	mode := pause.Mode(s.Cluster.Settings.CitusPause)
	if n.Citus == nil || !s.Cluster.Settings.Citus || mode == pause.ModeOff {
		return nil
	}
	ws, err := plan.WantAll(s)
	if err != nil {
		return err
	}
	return pause.CheckBlockers(n.Citus, ctx, ws, g.ID, mode)
}

// Pause implements leader.Planner: clients wait at Citus' table of nodes.
func (p Planner) Pause(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) (leader.Pause, error) {
	mode := pause.Mode(s.Cluster.Settings.CitusPause)
	if p.Citus == nil || !s.Cluster.Settings.Citus || mode == pause.ModeOff {
		return nil, nil
	}
	ws, err := plan.WantAll(s)
	if err != nil {
		return nil, err
	}
	h, err := pause.Prepare(p.Citus, ctx, term, ws, g.ID, pause.Options{Mode: mode, LockTimeout: s.Cluster.Settings.PauseLockTimeout, Force: g.Op.Force})
	if err != nil {
		return nil, err
	}
	next, err := plan.ParseAddr(s.Nodes[g.Op.To].Postgres)
	if err == nil {
		err = h.Warm(ctx, next)
	}
	if err != nil {
		p.Log.Debug("no session with the candidate before the pause", "error", err)
	}
	if err := h.Hold(ctx); err != nil {
		h.Cancel()
		return nil, err
	}
	for _, b := range h.Ended() {
		p.Log.Warn("ended a transaction that blocked the pause", "blocker", b.String())
	}
	go func() { // it ends with the pause
		if err := h.Stage(ws, next); err != nil {
			p.Log.Info("pg_dist_node is updated after the promotion instead of before it", "error", err)
		}
	}()
	return clientPause{h, p, g.ID}, nil
}

// clientPause implements leader.Pause.
type clientPause struct {
	*pause.Pause
	n Planner
	g fsm.GroupID
}

// Resume implements leader.Pause.
func (h clientPause) Resume(ctx context.Context, s *fsm.State) error {
	ws, err := plan.WantAll(s)
	if err != nil {
		h.Cancel()
		return err
	}
	if err := h.n.WaitOpen(ctx, s, h.g); err != nil {
		h.n.Log.Warn("resuming clients, although the new primary may not accept them yet", "group", int(h.g), "error", err)
	}
	t, err := h.Pause.Resume(ctx, ws)
	h.n.Log.Info("pause over", "lock", t.Lock.String(), "rows", t.Rows.String(), "write", t.Write.String(), "held", t.Held.String())
	return err
}

// movesPoll is how often it is looked whether shards still move: a look opens a session.
const movesPoll = 500 * time.Millisecond

// awaitMoves returns when no shard moves in any database, or says which do when the operation has waited for as long as it was
// told to, or is there no more.
func (n Planner) awaitMoves(ctx context.Context, g fsm.Group) error {
	ctx, cancel := context.WithTimeout(ctx, g.Op.WaitMoves)
	defer cancel()
	t := time.NewTicker(movesPoll)
	defer t.Stop()
	for {
		s := n.State()
		if op := s.Groups[g.ID].Op; op == nil || op.ID != g.Op.ID {
			return errors.New("it was given up while shards moved")
		}
		moving, err := n.moving(ctx, s)
		if err == nil && len(moving) == 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			if err != nil {
				return fmt.Errorf("whether shards move is not known after %s: %w", g.Op.WaitMoves, err)
			}
			return fmt.Errorf("shards still move after %s: %s", g.Op.WaitMoves, strings.Join(moving, "; "))
		case <-t.C:
		}
	}
}

func (n Planner) moving(ctx context.Context, s *fsm.State) ([]string, error) {
	ws, err := plan.WantAll(s)
	if err != nil {
		return nil, err
	}
	var out []string
	for _, w := range ws {
		moves, err := n.Citus.Admin.MovesRunning(ctx, w)
		if err != nil {
			return nil, err
		}
		out = append(out, moves...)
	}
	return out, nil
}
