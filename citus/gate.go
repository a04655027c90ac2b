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
func (p *Gate) IsPaused() bool { return p.pausing.Load() > 0 }

// EndPause undoes one call of BeginPause.
func (p *Gate) EndPause() { p.pausing.Add(-1) }

// IsIdle reports whether no round is running.
func (p *Gate) IsIdle() bool {
	if !p.mu.TryLock() {
		return false
	}
	p.mu.Unlock()
	return true
}

// yieldToPause is for work in a round that can take long and is as well done later: the context ends when a Pause is announced.
func (p *Gate) yieldToPause(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	p.cancelSlowWork.Store(&cancel)
	if p.IsPaused() {
		cancel()
	}
	return ctx, func() {
		p.cancelSlowWork.Store(nil)
		cancel()
	}
}

// BeginPause has rounds give way to a Pause, and no other begin.
func (p *Gate) BeginPause() {
	p.pausing.Add(1)
	if end := p.cancelSlowWork.Load(); end != nil {
		(*end)()
	}
}

// ErrPaused says that a Pause takes or holds its locks, which a round would wait for.
var ErrPaused = errors.New("a switchover holds the metadata")
