// Package poll waits for a condition by checking it repeatedly, or when a Signal says that it may have changed. It also
// limits the time for which work may make no progress.
package poll

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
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

// phase shifts the clock of UntilMultiple.
var phase atomic.Int64

// RandomizePhase makes UntilMultiple follow a clock with a random offset. Otherwise all nodes would do their periodic
// work at the same instant, which delays the clients of nodes that share a machine or a disk.
func RandomizePhase() { phase.Store(int64(rand.N(time.Hour))) }

// SetLead changes the offset by less than a second, so that the clock of UntilMultiple shows full seconds this long
// before the system's clock does. The periodic loops then share the wake-ups of a loop that has this lead.
func SetLead(lead time.Duration) {
	phase.Store(int64(time.Duration(phase.Load()).Truncate(time.Second) + lead))
}

// UntilMultiple returns the time until the clock next shows a multiple of the interval. The result is positive, and at
// most the interval. Periodic loops wait for this long so that they run together: waking an idle process costs more CPU
// time than the work of most loops.
func UntilMultiple(interval time.Duration) time.Duration {
	return interval - time.Duration(time.Now().UnixNano()+phase.Load())%interval
}

// Tick waits until the clock next shows a multiple of the interval, and returns true. It returns false as soon as ctx
// ends. The wait may be arbitrarily short, so use Sleep for a delay.
func Tick(ctx context.Context, interval time.Duration) bool {
	return Sleep(ctx, UntilMultiple(interval))
}

// Every calls f immediately and then after each Tick, until ctx ends. It returns ctx.Err().
func Every(ctx context.Context, interval time.Duration, f func()) error {
	for f(); Tick(ctx, interval); {
		f()
	}
	return ctx.Err()
}

// ErrObsolete is the cause with which While ends a context.
var ErrObsolete = errors.New("the job was aborted, or the primary changed")

// While returns a context that ends soon after isWanted has begun to return false. The caller must call cancel.
func While(ctx context.Context, isWanted func() bool) (_ context.Context, cancel func()) {
	ctx, end := context.WithCancelCause(ctx)
	go func() {
		defer end(ErrObsolete)
		_ = Until(ctx, Interval, func() (bool, error) { return !isWanted(), nil })
	}()
	return ctx, func() { end(nil) }
}
