// Package poll waits for a condition by checking it repeatedly, or when a Signal says that it may have changed.
package poll

import (
	"context"
	"time"
)

// Interval is the interval for a condition for which an operator is waiting.
const Interval = 100 * time.Millisecond

// Until calls isDone at once and then at the given interval, until it returns true or an error, or until ctx ends.
func Until(ctx context.Context, interval time.Duration, isDone func() (bool, error)) error {
	t := time.NewTicker(interval)
	defer t.Stop()
	for {
		if ok, err := isDone(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
}

// Within is Until with the default interval and a timeout. isDone receives the context that the timeout ends.
func Within(ctx context.Context, timeout time.Duration, isDone func(context.Context) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return Until(ctx, Interval, func() (bool, error) { return isDone(ctx) })
}

// Sleep waits for a while, and reports false when ctx ended before.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}
