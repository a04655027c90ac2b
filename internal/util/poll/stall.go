package poll

import (
	"context"
	"errors"
	"math"
	"time"

	"matriarch/internal/util/message"
)

// StallTimer measures for how long some work has made no progress. P is any value that changes while the work advances,
// such as a number of bytes. The zero value is ready for use. A StallTimer is not safe for concurrent use.
type StallTimer[P comparable] struct {
	progress  P
	changedAt time.Time
}

// Observe records the current progress, and returns the time since it was first observed.
func (t *StallTimer[P]) Observe(now time.Time, progress P) time.Duration {
	if t.changedAt.IsZero() || progress != t.progress {
		t.progress = progress
		t.changedAt = now
	}
	return now.Sub(t.changedAt)
}

// StalledError means that WhileAdvancing has given up. It matches context.DeadlineExceeded.
type StalledError struct{ Limit time.Duration }

func (e *StalledError) Error() string { return "no progress for " + message.FormatDuration(e.Limit) }

func (e *StalledError) Unwrap() error { return context.DeadlineExceeded }

// IsStalled reports whether err is or wraps a StalledError.
func IsStalled(err error) bool {
	_, isStalled := errors.AsType[*StalledError](err)
	return isStalled
}

// WhileAdvancing runs work, which may take any time, and cancels it once readProgress has returned the same value for
// the duration limit. It then returns a StalledError, and otherwise the result of work. Use it instead of a timeout for
// all work that grows with the data, the load or the distance.
//
// Another goroutine calls readProgress, at least once a second. It must not block.
func WhileAdvancing[P comparable](
	ctx context.Context, limit time.Duration, readProgress func() P, work func(context.Context) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := &StalledError{limit}
	go func() {
		var timer StallTimer[P]
		interval := min(max(limit/10, time.Millisecond), time.Second)
		_ = Until(ctx, interval, func() (bool, error) {
			return timer.Observe(time.Now(), readProgress()) >= limit, nil
		})
		cancel(stalled) // The call has no effect if ctx has already ended.
	}()
	err := work(ctx)
	if err != nil && errors.Is(context.Cause(ctx), stalled) {
		return stalled
	}
	return err
}

// RepeatWhileFaster repeats a step that works off a backlog, to which other work keeps adding. It stops once a step has
// failed, has taken less than shortEnough, or was not clearly faster than the one before. It returns the duration and
// the error of the last step.
func RepeatWhileFaster(shortEnough time.Duration, step func() error) (took time.Duration, err error) {
	for previous := time.Duration(math.MaxInt64); ; previous = took {
		began := time.Now()
		err = step()
		took = time.Since(began)
		if err != nil || took < shortEnough || took > previous/4*3 {
			return took, err
		}
	}
}
