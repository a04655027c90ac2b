package env

import (
	"context"
	"sync"
)

// Management is the period in which a node manages its PostgreSQL server. It normally lasts as long as the process.
// It begins later or ends earlier if another program manages the server, and it never begins a second time.
type Management struct {
	// These contexts are cancelled when the period begins and ends.
	begun, ended         context.Context
	markBegun, markEnded context.CancelFunc

	loops sync.RWMutex // Each loop that manages the server holds a read lock.
}

// NewManagement returns a period that has begun.
func NewManagement() *Management {
	m := &Management{}
	m.ended, m.markEnded = context.WithCancel(context.Background())
	m.begun, m.markBegun = context.WithCancel(context.Background())
	m.Begin()
	return m
}

// Postpone takes back the beginning of a new period, which then waits for Begin. It may be called only while the node
// is being assembled, before any loop runs.
func (m *Management) Postpone() { m.begun, m.markBegun = context.WithCancel(context.Background()) }

// Begin starts the loops that manage the server.
func (m *Management) Begin() { m.markBegun() }

// End cancels the loops that manage the server, and waits until they have returned.
func (m *Management) End() {
	m.markEnded()
	m.loops.Lock()
	defer m.loops.Unlock()
}

// IsActive reports whether the node manages its server.
func (m *Management) IsActive() bool { return m.begun.Err() != nil && m.ended.Err() == nil }

// RunWhileActive runs loop while the node manages its server. It returns when ctx ends, or when loop returns by itself.
func (m *Management) RunWhileActive(ctx context.Context, loop func(context.Context) error) error {
	select {
	case <-ctx.Done():
		return nil
	case <-m.begun.Done():
	}
	m.loops.RLock()
	err := runUntil(ctx, m.ended, loop)
	m.loops.RUnlock()
	if m.ended.Err() != nil {
		<-ctx.Done() // The node stays in Raft.
		return nil   //nolint:nilerr // The loop was cancelled on purpose.
	}
	return err
}

// RunWhileInactive runs loop before the node manages its server, and again afterwards. The loop must return nil when
// its context ends.
func (m *Management) RunWhileInactive(ctx context.Context, loop func(context.Context) error) error {
	if err := runUntil(ctx, m.begun, loop); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case <-m.ended.Done():
		return loop(ctx)
	}
}

// runUntil runs loop until one of two contexts ends.
func runUntil(ctx, stop context.Context, loop func(context.Context) error) error {
	if stop.Err() != nil {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(stop, cancel)()
	return loop(ctx)
}
