package agent

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// Arbiter is the agent of a node without PostgreSQL. It lets the leader know that the node is there, and learns from it when the node was removed.
type Arbiter struct {
	Self    fsm.NodeID
	Control Control
	Log     *slog.Logger
	OnRound func() // is told of every round; nil: not wanted

	removed atomic.Bool
	round   atomic.Pointer[time.Time]
}

// ArbiterReport is what an arbiter says of itself.
var ArbiterReport = fsm.Report{State: fsm.StateRunning}

// MarkRemoved tells it that the node was taken out for good, which the leader may not be able to say.
func (a *Arbiter) MarkRemoved() { a.removed.Store(true) }

// SinceLastRound is how long ago the last round began; 0 before the first.
func (a *Arbiter) SinceLastRound(now time.Time) time.Duration {
	if at := a.round.Load(); at != nil {
		return max(now.Sub(*at), 0)
	}
	return 0
}

// Run sends keepalives until ctx ends. It returns ErrRemoved when the node was taken out of the cluster.
func (a *Arbiter) Run(ctx context.Context) error {
	every := lease.Interval(fsm.DefaultSettings().TTL)
	for {
		now := time.Now()
		a.round.Store(&now)
		if a.OnRound != nil {
			a.OnRound()
		}
		next := every
		actx, cancel := context.WithTimeout(ctx, 2*every)
		ans, err := a.Control.Keepalive(actx, lease.Keepalive{Node: a.Self, Group: fsm.NoGroup, Report: ArbiterReport})
		cancel()
		switch {
		case err != nil:
			a.Log.Debug("keepalive not answered", "error", err)
		case ans.Removed:
			a.MarkRemoved()
		case ans.NextIn > 0 && ans.NextIn <= 2*every:
			next += ans.NextIn // as every node without a lease: half as often is enough to be known alive
		}
		if a.removed.Load() {
			return ErrRemoved
		}
		t := time.NewTimer(next)
		select {
		case <-ctx.Done():
			t.Stop()
			return nil
		case <-t.C:
		}
	}
}
