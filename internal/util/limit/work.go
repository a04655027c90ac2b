package limit

import (
	"context"
	"sync"
)

// Semaphores is one semaphore per key. A key takes memory only while it is in use. The zero value is ready for use.
type Semaphores struct {
	mu    sync.Mutex
	byKey map[string]*semaphore
}

type semaphore struct {
	held  chan struct{}
	users int // number of callers that hold the semaphore or wait for it
}

// Acquire waits until fewer than size callers hold the key's semaphore, or until ctx ends. Callers proceed in the order
// of their arrival. Unless there is an error, the caller must call release once.
func (s *Semaphores) Acquire(ctx context.Context, key string, size int) (release func(), err error) {
	s.mu.Lock()
	if s.byKey == nil {
		s.byKey = map[string]*semaphore{}
	}
	sem := s.byKey[key]
	if sem == nil {
		sem = &semaphore{held: make(chan struct{}, size)}
		s.byKey[key] = sem
	}
	sem.users++
	s.mu.Unlock()

	leave := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		sem.users--
		if sem.users == 0 {
			delete(s.byKey, key)
		}
	}
	select {
	case sem.held <- struct{}{}:
		return func() {
			<-sem.held
			leave()
		}, nil
	case <-ctx.Done():
		leave()
		return nil, ctx.Err()
	}
}

// Coalescer runs one query per key at a time, and shares its result among all callers that were waiting when the query
// began. Unlike with singleflight, no caller gets a result that is older than its call. The zero value is ready for
// use.
type Coalescer[V any] struct {
	running Semaphores

	mu   sync.Mutex
	next map[string]*batch[V] // for each key, the batch whose query has not begun
}

// batch holds the result that a group of waiting callers shares.
type batch[V any] struct {
	done  bool
	value V
}

// Do returns the result of a query for the key. The query is guaranteed to have started after the call of Do. Other
// callers may share the result, so cancelling ctx does not cancel the query, and the query function must apply its own
// timeout. Do returns an error only if ctx ends while Do is waiting for another caller's query.
func (c *Coalescer[V]) Do(ctx context.Context, key string, query func(context.Context) V) (value V, err error) {
	c.mu.Lock()
	if c.next == nil {
		c.next = map[string]*batch[V]{}
	}
	if c.next[key] == nil {
		c.next[key] = &batch[V]{}
	}
	b := c.next[key]
	c.mu.Unlock()

	release, err := c.running.Acquire(ctx, key, 1)
	if err != nil {
		return value, err
	}
	defer release()
	if !b.done {
		c.mu.Lock()
		delete(c.next, key)
		c.mu.Unlock()
		b.value = query(context.WithoutCancel(ctx))
		b.done = true
	}
	return b.value, nil
}
