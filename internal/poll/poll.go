// Package poll waits for a condition by checking it repeatedly, or when a Signal says that it may have changed.
package poll

import (
	"context"
	"time"
)

// Interval is the default polling interval. It is short enough for a condition that a user is waiting for.
const Interval = 100 * time.Millisecond

// Until calls isDone at once and then at the given interval, until isDone returns true or an error. It returns the
// error of isDone, or ctx.Err() if ctx ends first.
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

// Within calls isDone every 100 ms until isDone returns true or an error. After the timeout, Within returns
// context.DeadlineExceeded. The context that isDone receives also ends at the timeout.
func Within(ctx context.Context, timeout time.Duration, isDone func(context.Context) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return Until(ctx, Interval, func() (bool, error) { return isDone(ctx) })
}

// Sleep waits for the duration d and returns true. It returns false as soon as ctx ends.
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
