package citus

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
)

// Gate keeps rounds of reconciliation and pauses apart. Rounds run one at a time. A pause cancels the slow steps of
// the running round, and no round starts until the pause has ended.
type Gate struct {
	mu             sync.Mutex   // held during a round
	pausing        atomic.Int32 // pauses that are taking or holding their locks
	cancelSlowWork atomic.Pointer[context.CancelFunc]
}

// IsPaused reports whether a pause is taking or holding its locks.
func (g *Gate) IsPaused() bool { return g.pausing.Load() > 0 }

// EndPause undoes one call of BeginPause.
func (g *Gate) EndPause() { g.pausing.Add(-1) }

// IsIdle reports whether no round is running.
func (g *Gate) IsIdle() bool {
	if !g.mu.TryLock() {
		return false
	}
	g.mu.Unlock()
	return true
}

// yieldToPause returns a context that is cancelled when a pause begins. It is for slow work that can be repeated later.
func (g *Gate) yieldToPause(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	g.cancelSlowWork.Store(&cancel)
	if g.IsPaused() {
		cancel()
	}
	return ctx, func() {
		g.cancelSlowWork.Store(nil)
		cancel()
	}
}

// BeginPause cancels the slow steps of the running round, and keeps new rounds from starting.
func (g *Gate) BeginPause() {
	g.pausing.Add(1)
	if end := g.cancelSlowWork.Load(); end != nil {
		(*end)()
	}
}

// ErrPaused means that a pause is taking or holding its locks, for which a round would have to wait.
var ErrPaused = errors.New("a switchover holds the metadata")
