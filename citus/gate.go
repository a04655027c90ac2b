package citus

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
)

// Gate keeps the reconciliation of the Citus metadata from running while a switchover pauses clients. Reconciliation
// rounds run one at a time. A pause cancels the slow steps of the running round, and no round starts until the pause
// has ended.
type Gate struct {
	mu       sync.Mutex   // held during a reconciliation round
	pausing  atomic.Int32 // pauses that are taking or holding their locks
	slowWork sync.Map     // The keys are the *context.CancelFunc of work that yields to a pause.
}

// IsPaused reports whether a switchover is taking or holding the locks that make clients wait.
func (g *Gate) IsPaused() bool { return g.pausing.Load() > 0 }

// EndPause records that one switchover pause has ended. Reconciliation may run again once all pauses have ended.
func (g *Gate) EndPause() { g.pausing.Add(-1) }

// IsIdle reports whether no reconciliation round is running.
func (g *Gate) IsIdle() bool {
	if !g.mu.TryLock() {
		return false
	}
	g.mu.Unlock()
	return true
}

// yieldToPause returns a context that is cancelled when a switchover begins to pause clients. It is for slow work that
// can be repeated later.
func (g *Gate) yieldToPause(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	g.slowWork.Store(&cancel, nil)
	if g.IsPaused() {
		cancel()
	}
	return ctx, func() {
		g.slowWork.Delete(&cancel)
		cancel()
	}
}

// BeginPause records that a switchover begins to pause clients. It cancels the slow steps of the running reconciliation
// round, and keeps new rounds from starting until EndPause is called.
func (g *Gate) BeginPause() {
	g.pausing.Add(1)
	g.CancelSlowWork()
}

// CancelSlowWork cancels the work that yields to a pause, including that in the background. It does not wait.
func (g *Gate) CancelSlowWork() {
	for cancel := range g.slowWork.Range {
		(*cancel.(*context.CancelFunc))()
	}
}

// ErrPaused means that the metadata cannot be used now, because a switchover is taking or holding locks on it.
var ErrPaused = errors.New("the Citus metadata is locked by a switchover or restart")
