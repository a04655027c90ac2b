package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
)

const (
	// These are the timeouts of jobs. A job that times out is chosen again, and continues its work with twice the time.
	actionTimeout     = 10 * time.Second
	slowActionTimeout = time.Minute
	maxTimeoutFactor  = 8
	// noTimeout applies to jobs that cannot continue after an interruption, and whose work grows with the data.
	noTimeout = 365 * 24 * time.Hour

	// These are the longest delays before a failed job is retried. The second applies to jobs that stop or kill
	// PostgreSQL.
	maxBackoff       = 10 * time.Second
	maxSafetyBackoff = 100 * time.Millisecond
)

// errRetry ends a job without counting as a failure. The agent then observes and decides again at once.
var errRetry = errors.New("the action cannot run yet")

// priority orders jobs. A job cancels a running job of lower priority.
type priority int

const (
	priorityRoutine priority = iota
	priorityFence            // stops PostgreSQL through the sentinel
	priorityKill             // kills PostgreSQL without the sentinel
)

// job is an action that is ready to run.
type job struct {
	name     fsm.NodeState // While PostgreSQL is down, the node reports this name as its state.
	priority priority
	timeout  time.Duration
	run      func(context.Context) error
}

// jobRunner runs one job at a time, and computes the backoff after failures. Only the agent's main loop calls its
// methods.
type jobRunner struct {
	*env
	current *job // nil if no job is running
	cancel  context.CancelFunc
	done    chan error // The main loop receives the current job's result here, and passes it to finish.

	failures      int           // consecutive failures
	failedJob     fsm.NodeState // the name of the job that failed last
	lastError     string
	timedOutJob   fsm.NodeState // the name of the job whose last attempt timed out
	timeoutFactor time.Duration // multiplies that job's timeout
	retryAt       time.Time
}

// start runs j in a new goroutine. No other job may be running.
func (r *jobRunner) start(ctx context.Context, j job) {
	if j.name == r.timedOutJob && j.priority == priorityRoutine {
		j.timeout *= r.timeoutFactor
	}
	jobCtx, cancel := context.WithTimeout(ctx, j.timeout)
	r.current, r.cancel = &j, cancel
	go func() {
		err := j.run(jobCtx)
		if err != nil && ctx.Err() == nil && errors.Is(jobCtx.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("%s timed out after %s: %w", j.name.Phrase(), fsm.FormatDuration(j.timeout), err)
		}
		cancel()
		r.done <- err
	}()
}

// abort cancels the current job and waits until it has ended.
func (r *jobRunner) abort() {
	r.cancel()
	r.finish(<-r.done)
}

// finish records the result of the current job. The backoff doubles with every consecutive failure.
func (r *jobRunner) finish(err error) {
	j := r.current
	r.current = nil
	switch {
	case errors.Is(err, context.DeadlineExceeded) && j.name == r.timedOutJob:
		r.timeoutFactor = min(2*r.timeoutFactor, maxTimeoutFactor)
	case errors.Is(err, context.DeadlineExceeded):
		r.timedOutJob, r.timeoutFactor = j.name, 2
	case j.name == r.timedOutJob:
		r.timedOutJob = ""
	}
	switch {
	case err == nil:
		r.failures = 0
		r.lastError = ""
		r.failedJob = ""
		r.retryAt = time.Time{}
	case errors.Is(err, errRetry) || errors.Is(err, context.Canceled):
	default:
		r.failures++
		r.lastError, r.failedJob = fmt.Sprintf("%s: %v", j.name.Phrase(), err), j.name
		limit := maxBackoff
		if j.priority > priorityRoutine {
			limit = maxSafetyBackoff
		}
		r.retryAt = time.Now().Add(min(100*time.Millisecond<<min(r.failures, 10), limit))
		r.log.Error("an action on this node failed, and Matriarch will retry it",
			"action", j.name, "error", err, "retry_in",
			fsm.FormatDuration(time.Until(r.retryAt)))
	}
	r.wakeLoop.Notify()
}
