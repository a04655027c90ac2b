package citus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
)

const (
	// foregroundTime is how long a round waits for a task. In a small database, the task ends within that time.
	foregroundTime = 3 * time.Second
	// The pause after a failed activation doubles from minBackoff to maxBackoff. It is at least as long as the attempt
	// was, because clients have waited for that.
	minBackoff = time.Second
	maxBackoff = 10 * time.Minute
)

// task runs the steps of one database whose duration grows with its data: activations, and recoveries of prepared
// transactions. It has its own sessions and no deadline. A change of primary and a pause cancel it (decision 130).
type task struct {
	steps     []plan.Step
	primaries string // their fingerprint when the task began
	recovered string // the fingerprint of the primaries that a recovery covers, if it covers all that it can
	began     time.Time
	cancel    context.CancelFunc

	done chan struct{} // closed when the following fields are valid
	errs []error       // by step
	took time.Duration

	report   Report // of the round that has started the task
	roundErr error
}

// failedActivations delays the next activation in a database.
type failedActivations struct {
	primaries string // their fingerprint at the last failure
	err       error
	backoff   time.Duration
	retryAt   time.Time
}

// isActivation reports whether Citus copies all metadata to a worker in a step.
func isActivation(step plan.Step) bool {
	switch step.(type) {
	case plan.AddNode, plan.ActivateNode:
		return true
	}
	return false
}

func (t *task) isRunning() bool {
	select {
	case <-t.done:
		return false
	default:
		return true
	}
}

func (t *task) describe() plan.Finding {
	switch step := t.steps[0].(type) {
	case plan.AddNode:
		return plan.ActivationRuns.With(step.Group)
	case plan.ActivateNode:
		return plan.ActivationRuns.With(step.Row.Group)
	}
	return plan.RecoveryRuns.With()
}

// runTask runs steps of one kind concurrently, and reports whether they have ended. If not, they continue in the
// background.
func (r *round) runTask(ctx context.Context, t *task) (hasEnded bool) {
	var taskCtx context.Context
	taskCtx, t.cancel = r.Gate.yieldToPause(context.WithoutCancel(ctx))
	t.primaries, t.began = fingerprint(r.want), time.Now()
	t.done, t.errs = make(chan struct{}), make([]error, len(t.steps))
	var wg sync.WaitGroup
	for i, step := range t.steps {
		own := &round{want: r.want, seen: r.seen, Pool: &Pool{
			Dialer: r.Dialer, BeforeRecovery: r.BeforeRecovery, term: r.term,
			sessions: map[plan.Endpoint]*metadata.Session{},
		}}
		wg.Go(func() {
			defer own.closeAll()
			if err := own.applySlowStep(taskCtx, step); err != nil {
				t.errs[i] = errors.Join(err, taskCtx.Err())
			}
		})
	}
	go func() {
		wg.Wait()
		t.took = time.Since(t.began)
		t.cancel()
		close(t.done)
	}()
	r.tasks[r.want.Database] = t
	select {
	case <-t.done:
		r.finishTask(t)
		return true
	case <-ctx.Done():
	case <-time.After(r.Dialer.Scale(foregroundTime)):
	}
	return false
}

func (r *round) applySlowStep(ctx context.Context, step plan.Step) error {
	if !isActivation(step) {
		return r.recoverPrepared(ctx, step.RunsOn())
	}
	// The activation itself waits for shorter transactions, because it must not starve.
	s, err := r.session(ctx, r.want.PrimaryEndpoints()[0])
	if err == nil {
		err = metadata.CheckFree(ctx, s, "pg_dist_node", metadata.ChangeMembers, r.Dialer.LockWait)
	}
	if err != nil {
		return err
	}
	return r.applyMemberStep(ctx, step)
}

// collectTask reports whether the database has no running task, and may be reconciled. It cancels a task that began
// with other primaries.
func (r *round) collectTask() bool {
	t := r.tasks[r.want.Database]
	if t == nil {
		return true
	}
	if t.primaries != fingerprint(r.want) {
		t.cancel()
		delete(r.tasks, r.want.Database) // An urgent change terminates its session, if the cancellation is slow.
		return true
	}
	if t.isRunning() {
		return false
	}
	r.finishTask(t)
	return true
}

// finishTask records the result of a task that has ended.
func (r *round) finishTask(t *task) {
	database, err := r.want.Database, errors.Join(t.errs...)
	delete(r.tasks, database)
	_, isBusy := errors.AsType[*metadata.BusyError](err)
	switch {
	case !isActivation(t.steps[0]):
		if err == nil {
			r.recordRecovery(t.recovered)
		}
	case err == nil:
		delete(r.activations, database)
	case !isBusy && !errors.Is(err, context.Canceled):
		backoff := min(max(2*r.activations[database].backoff, minBackoff), maxBackoff)
		r.activations[database] = failedActivations{t.primaries, err, backoff, time.Now().Add(max(backoff, t.took))}
	}
	for i, step := range t.steps {
		r.noteResult(t.errs[i], step)
	}
}

// activate runs an activation, and reports whether it has ended. It does nothing after a recent failure, or while
// another database is activating: both would change the worker's roles, and one would wait with its locks.
func (r *round) activate(ctx context.Context, step plan.Step) (hasEnded bool) {
	for _, t := range r.tasks {
		if isActivation(t.steps[0]) && t.isRunning() {
			return false
		}
	}
	last := r.activations[r.want.Database]
	if last.primaries == fingerprint(r.want) && time.Now().Before(last.retryAt) {
		retryAt := last.retryAt.UTC().Format("15:04:05 UTC")
		r.noteResult(fmt.Errorf("%w; the next attempt is at %s", last.err, retryAt), step)
		return true
	}
	return r.runTask(ctx, &task{steps: []plan.Step{step}})
}
