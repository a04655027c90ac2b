package citus

import (
	"context"
	"errors"
	"fmt"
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
	began     time.Time
	cancel    context.CancelFunc

	done chan struct{} // closed when the following fields are valid
	err  error
	took time.Duration

	report Report // of the round that has started the task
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

func (t *task) describe() plan.Finding {
	switch step := t.steps[0].(type) {
	case plan.AddNode:
		return plan.ActivationRuns.With(step.Group)
	case plan.ActivateNode:
		return plan.ActivationRuns.With(step.Row.Group)
	}
	return plan.RecoveryRuns.With()
}

// runTask runs steps of one kind, and reports whether they have ended. If not, they continue in the background.
func (r *round) runTask(ctx context.Context, steps []plan.Step) (hasEnded bool) {
	if len(steps) == 0 {
		return true
	}
	taskCtx, cancel := r.Gate.yieldToPause(context.WithoutCancel(ctx))
	t := &task{steps: steps, primaries: fingerprint(r.want), began: time.Now(), cancel: cancel, done: make(chan struct{})}
	own := &round{want: r.want, seen: r.seen, Pool: &Pool{
		Dialer: r.Dialer, BeforeRecovery: r.BeforeRecovery, term: r.term, sessions: map[plan.Endpoint]*metadata.Session{},
	}}
	go func() {
		defer close(t.done)
		defer own.closeAll()
		defer cancel()
		for _, step := range steps {
			t.err = errors.Join(t.err, own.applySlowStep(taskCtx, step))
		}
		t.err, t.took = errors.Join(t.err, taskCtx.Err()), time.Since(t.began)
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

// collectTask reports whether the database has no running task, and may be reconciled. It cancels a task that began with
// other primaries.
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
	select {
	case <-t.done:
		r.finishTask(t)
		return true
	default:
		return false
	}
}

// finishTask records the result of a task that has ended.
func (r *round) finishTask(t *task) {
	database := r.want.Database
	delete(r.tasks, database)
	_, isBusy := errors.AsType[*metadata.BusyError](t.err)
	switch {
	case !isActivation(t.steps[0]):
		r.hasRecovered = t.err == nil
	case t.err == nil:
		delete(r.activations, database)
	case !isBusy:
		backoff := min(max(2*r.activations[database].backoff, minBackoff), maxBackoff)
		r.activations[database] = failedActivations{t.primaries, t.err, backoff, time.Now().Add(max(backoff, t.took))}
	}
	r.noteResult(t.err, t.steps...)
}

// withoutDelayedActivations returns the activations, or none while the last failure delays them.
func (r *round) withoutDelayedActivations(steps []plan.Step) []plan.Step {
	last := r.activations[r.want.Database]
	if len(steps) == 0 || last.primaries != fingerprint(r.want) || !time.Now().Before(last.retryAt) {
		return steps
	}
	r.noteResult(fmt.Errorf("%w; the next attempt is at %s", last.err, last.retryAt.UTC().Format("15:04:05 UTC")),
		steps...)
	return nil
}
