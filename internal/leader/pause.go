package leader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// heldPause is a pause that keeps clients waiting. It outlasts its switchover or restart if that operation is aborted
// while the group has no primary.
type heldPause struct {
	Pause
	epoch      fsm.Epoch // the group's epoch when the pause began
	began      time.Time
	isResuming bool // trackAbortedPause has started resumeClients, which has not returned yet.
}

func (p *heldPause) age() time.Duration { return time.Since(p.began) }

func (p *heldPause) isLost() bool {
	select {
	case <-p.Lost():
		return true
	default:
		return false
	}
}

// errNotOpen means that the cluster state shows an open primary, but that primary's node has not confirmed it.
var errNotOpen = errors.New("the new primary has not confirmed that it accepts clients")

// openRetryDelay is the time until the leader repeats a failed request for that confirmation.
const openRetryDelay = 100 * time.Millisecond

// resumeClients waits until the group's primary accepts clients, updates pg_dist_node, and ends the pause p, which may
// be nil. If the error is errNotOpen, the clients are still waiting. It runs in a background goroutine.
func (l *Leader) resumeClients(ctx context.Context, s *fsm.State, id fsm.GroupID, p *heldPause) error {
	if l.cfg.WaitOpen != nil {
		if err := l.cfg.WaitOpen(ctx, s, id); err != nil {
			poll.Sleep(ctx, openRetryDelay)
			return fmt.Errorf("%w: %w", errNotOpen, err)
		}
	}
	if p == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, resumeTimeout)
	defer cancel()
	return p.Resume(ctx, s)
}

// keepAbortedPause stores the pause of an operation that has ended, for trackAbortedPause. The pause may be nil.
func (t *term) keepAbortedPause(id fsm.GroupID, p *heldPause) {
	if p == nil {
		return
	}
	if older := t.abortedPauses[id]; older != nil {
		t.wg.Go(older.Cancel)
	}
	t.abortedPauses[id] = p
}

// trackAbortedPause keeps the clients of an aborted switchover or restart waiting until the group has a primary again,
// or until the pause has reached its limit.
func (t *term) trackAbortedPause(ctx context.Context, s *fsm.State, g fsm.Group) {
	p := t.abortedPauses[g.ID]
	if p == nil {
		return
	}
	switch step := decide.PauseAfterAbort(g, p.epoch, p.age()); {
	case p.isResuming:
	case p.isLost() || step == decide.CancelPause:
		t.cfg.Log.Info("resuming the clients of an aborted switchover or restart without a change to pg_dist_node",
			"group", int(g.ID), "after", fsm.FormatDuration(p.age()), "has_primary", g.IsOpen())
		delete(t.abortedPauses, g.ID)
		t.wg.Go(p.Cancel)
	case step == decide.ResumePause:
		p.isResuming = true
		t.wg.Go(func() {
			err := t.resumeClients(ctx, s, g.ID, p)
			t.runInLoop(ctx, func() { t.onAbortedPauseResumed(g.ID, p, err) })
		})
	}
}

func (t *term) onAbortedPauseResumed(id fsm.GroupID, p *heldPause, err error) {
	p.isResuming = false
	if errors.Is(err, errNotOpen) || t.abortedPauses[id] != p {
		return
	}
	if err != nil {
		t.cfg.Log.Warn("could not update pg_dist_node before resuming the clients of an aborted switchover or "+
			"restart, will update it afterwards", "group", int(id), "error", err)
	}
	delete(t.abortedPauses, id)
	t.wakeMetadata.Notify()
}
