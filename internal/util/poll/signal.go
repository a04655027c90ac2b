package poll

import (
	"context"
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

// Every is like the function Every, but also calls f after each notification.
func (s Signal) Every(ctx context.Context, interval time.Duration, f func()) error {
	for {
		f()
		select {
		case <-ctx.Done():
		case <-time.After(UntilMultiple(interval)):
		case <-s:
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}
