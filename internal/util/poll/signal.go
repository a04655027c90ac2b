package poll

import (
	"context"
	"math"
	"sync"
	"time"
)

// Signal is a channel that wakes the one goroutine that receives from it. Notifications that arrive while the goroutine
// is busy are merged into one.
type Signal chan struct{}

// NewSignal returns a Signal without a pending notification.
func NewSignal() Signal { return make(Signal, 1) }

// Notify wakes the goroutine that receives from s. It never blocks.
func (s Signal) Notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Broadcast wakes any number of goroutines. The zero value is ready for use.
type Broadcast struct {
	mu   sync.Mutex
	next chan struct{}
}

// Next returns a channel that the next call of Notify closes. Call it before reading what may change.
func (b *Broadcast) Next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == nil {
		b.next = make(chan struct{})
	}
	return b.next
}

// Notify wakes all goroutines that wait for a channel from Next. It never blocks.
func (b *Broadcast) Notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next != nil {
		close(b.next)
		b.next = nil
	}
}

// UntilNotified is the result of a step of Broadcast.Run that has nothing to do before the next notification.
const UntilNotified time.Duration = math.MaxInt64

// Run calls step immediately, after each notification, and when the time that step has returned is over. It returns
// ctx.Err() when ctx ends. A step that may cause a notification itself must sleep before it is retried.
func (b *Broadcast) Run(ctx context.Context, step func() (wait time.Duration)) error {
	for ctx.Err() == nil {
		notified := b.Next()
		var due <-chan time.Time
		if wait := step(); wait != UntilNotified {
			due = time.After(wait)
		}
		select {
		case <-ctx.Done():
		case <-notified:
		case <-due:
		}
	}
	return ctx.Err()
}
