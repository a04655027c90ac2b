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

// yieldToPause is for work in a round that can take long and is as well done later: the context ends when a Pause is announced.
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

// BeginPause has rounds give way to a Pause, and no other begin.
func (g *Gate) BeginPause() {
	g.pausing.Add(1)
	if end := g.cancelSlowWork.Load(); end != nil {
		(*end)()
	}
}

// ErrPaused says that a Pause takes or holds its locks, which a round would wait for.
var ErrPaused = errors.New("a switchover holds the metadata")
