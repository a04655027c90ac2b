package agent

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

// Arbiter is the agent of a node without PostgreSQL. It sends keepalives so that the Raft leader knows that the node is
// alive, and learns from the answers when the node was removed. A database node runs it too, while Patroni manages its
// server.
type Arbiter struct {
	Self    fsm.NodeID
	Report  fsm.Report // sent with every keepalive
	Control Control
	Log     *slog.Logger
	OnRound func() // If not nil, OnRound is called before every keepalive.

	isRemoved atomic.Bool
	lastRound atomic.Pointer[time.Time]
}

// ArbiterReport is the constant status that an arbiter, a node without PostgreSQL, sends with its keepalives.
var ArbiterReport = fsm.Report{State: fsm.StateRunning}

// MarkRemoved notifies the arbiter that its node was removed from the cluster. The arbiter cannot rely on the answers
// to its keepalives for this, because a removed node may no longer reach the Raft leader.
func (a *Arbiter) MarkRemoved() { a.isRemoved.Store(true) }

// SinceLastRound returns how long ago Run began to send the latest keepalive, or 0 before the first keepalive.
func (a *Arbiter) SinceLastRound(now time.Time) time.Duration {
	if at := a.lastRound.Load(); at != nil {
		return max(now.Sub(*at), 0)
	}
	return 0
}

// Run sends keepalives until ctx ends. It returns ErrRemoved if the node was removed from the cluster.
func (a *Arbiter) Run(ctx context.Context) error {
	interval := lease.Interval(fsm.DefaultSettings().TTL)
	for {
		a.lastRound.Store(new(time.Now()))
		if a.OnRound != nil {
			a.OnRound()
		}
		wait := interval
		sendCtx, cancel := context.WithTimeout(ctx, 2*interval)
		answer, err := a.Control.Keepalive(sendCtx, lease.Keepalive{
			Node: a.Self, Group: fsm.NoGroup, Report: a.Report,
		})
		cancel()
		switch {
		case err != nil:
			a.Log.Debug("could not send a keepalive to the Raft leader", "error", err)
		case answer.Removed:
			a.MarkRemoved()
		default:
			wait = answer.UntilNextKeepalive(interval)
		}
		if a.isRemoved.Load() {
			return ErrRemoved
		}
		if !poll.Sleep(ctx, wait) {
			return nil
		}
	}
}
