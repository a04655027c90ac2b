package leader

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/poll"
)

// Planner does the parts of a switchover or restart that involve PostgreSQL. The leader calls its methods in background
// goroutines, and they must return when ctx ends.
type Planner interface {
	// Check verifies that the switchover or restart can run, and makes the primary write a checkpoint, which may take
	// any time. It returns the requested candidate, or else the best candidate. An error refuses the operation, and
	// its text is shown to the operator.
	Check(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) (fsm.NodeID, error)
	// Pause makes the cluster's clients wait. It returns nil if there is nothing to pause.
	Pause(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) (Pause, error)
}

// Pause is a handle for the locks that keep a Citus cluster's clients waiting during a switchover or restart.
type Pause interface {
	// Resume updates pg_dist_node to match s. It lets the clients continue even if that fails.
	Resume(ctx context.Context, s *fsm.State) error
	// Cancel lets the clients continue and leaves pg_dist_node unchanged. It may be called at any time, and repeatedly.
	Cancel()
	// Lost returns a channel that is closed if the clients continue before Resume or Cancel was called.
	Lost() <-chan struct{}
	// Ended lists the transactions that were terminated because they blocked the pause.
	Ended() []metadata.Blocker
}

const resumeTimeout = 5 * time.Second

// operationState is what the leader knows about a running switchover or restart.
type operationState struct {
	// Work is the progress that the leader's rules see. Work.Elapsed is not set here, and Work.Paused is set only after
	// the clients have continued.
	decide.Work
	op            string
	phaseBegan    time.Time          // when this leader first saw the phase
	steps         []fsm.Step         // the finished phases that have not been proposed yet
	proposedPhase fsm.OperationPhase // the last phase whose duration was proposed
	pause         *heldPause         // nil unless clients are waiting
}

// finishStep appends the current phase and its duration to w.steps.
func (w *operationState) finishStep() {
	w.steps = append(w.steps, fsm.Step{Phase: w.Phase, DurationMS: time.Since(w.phaseBegan).Milliseconds()})
}

// trackOperation returns the state of the group's switchover or restart, or nil if none is running. It resets the state
// when the phase changes. It lets paused clients continue if the operation takes too long. If the operation is
// aborted, its pause passes to trackAbortedPause.
func (t *term) trackOperation(ctx context.Context, s *fsm.State, g fsm.Group) *operationState {
	w := t.operations[g.ID]
	if w != nil && (!g.Op.BlocksClients() || g.Op.ID != w.op) {
		t.keepAbortedPause(g.ID, w.pause)
		if last := g.LastOp; last != nil && last.ID == w.op && last.Succeeded() && t.cfg.DescribeSessions != nil {
			t.wg.Go(func() { t.recordSessions(ctx, s, g) })
		}
		delete(t.operations, g.ID)
		w = nil
	}
	if !g.Op.BlocksClients() {
		return nil
	}
	if w == nil {
		w = &operationState{Phase: g.Op.Phase, op: g.Op.ID, phaseBegan: time.Now()}
		t.operations[g.ID] = w
	}
	if w.Phase != g.Op.Phase {
		if w.proposedPhase != w.Phase {
			w.finishStep()
		}
		w.Phase = g.Op.Phase
		w.phaseBegan = time.Now()
		w.Busy = false
		w.Ready = false
		w.Refusal = fsm.Reason{}
	}
	if w.pause != nil && (w.pause.isLost() || w.pause.age() > decide.MaxPause) {
		t.cfg.Log.Warn("paused clients were resumed before the switchover or restart finished, and may see errors",
			"group", int(g.ID), "after", fsm.FormatDuration(w.pause.age()))
		t.cancelPause(w)
	}
	return w
}

// recordSessions waits until the sessions of the group's last operation have moved, and records the outcome.
func (t *term) recordSessions(ctx context.Context, s *fsm.State, g fsm.Group) {
	if reason := t.cfg.DescribeSessions(ctx, s, g); !reason.IsZero() {
		t.commit(ctx, fsm.RecordSessions{Group: g.ID, Epoch: g.LastOp.Epoch, Reason: reason})
	}
}

// cancelPause lets the clients continue, if the operation has paused them.
func (t *term) cancelPause(w *operationState) {
	if w.pause == nil {
		return
	}
	p := w.pause
	w.pause, w.Paused = nil, p.age()
	t.wg.Go(p.Cancel)
}

func (w *operationState) progress() decide.Work {
	if w == nil {
		return decide.Work{}
	}
	v := w.Work
	v.Elapsed = time.Since(w.phaseBegan)
	if w.pause != nil {
		v.Paused = w.pause.age()
	}
	return v
}

// startPhase starts the work for one phase of a switchover or restart in a background goroutine.
func (t *term) startPhase(ctx context.Context, s *fsm.State, g fsm.Group, phase fsm.OperationPhase) {
	w := t.operations[g.ID]
	if w == nil || w.Busy {
		return
	}
	planner := t.cfg.Planner
	term := t.leadership.Term()
	held := w.pause
	if planner == nil {
		t.onWorkDone(g, phase, g.Op.To, nil, nil)
		return
	}
	w.Busy = true
	t.wg.Go(func() {
		workCtx, cancel := poll.While(ctx, func() bool { // Clients must be resumed even if the operation has ended.
			op := t.leadership.State().Groups[g.ID].Op
			return phase == fsm.Resume || op != nil && op.ID == g.Op.ID
		})
		defer cancel()
		var candidate fsm.NodeID
		var pause Pause
		var err error
		switch phase {
		case fsm.Check:
			candidate, err = planner.Check(workCtx, term, s, g)
		case fsm.Pause:
			pause, err = planner.Pause(workCtx, term, s, g)
		case fsm.Resume:
			err = t.resumeClients(workCtx, s, g.ID, held)
		}
		if !t.runInLoop(ctx, func() { t.onWorkDone(g, phase, candidate, pause, err) }) && pause != nil {
			pause.Cancel()
		}
	})
}

// onWorkDone records the result of one phase of a switchover or restart. The argument g is the group as it was when the
// phase began.
func (t *term) onWorkDone(g fsm.Group, phase fsm.OperationPhase, candidate fsm.NodeID, pause Pause, err error) {
	w := t.operations[g.ID]
	if w == nil || w.op != g.Op.ID || w.Phase != phase {
		if pause != nil { // The operation has ended in the meantime.
			t.wg.Go(pause.Cancel)
		}
		return
	}
	w.Busy = false
	w.Ready = err == nil
	w.NotOpen = fsm.Reason{}
	t.wake.Notify()
	if errors.Is(err, errNotOpen) { // The clients keep waiting, and the rules repeat the phase's work.
		w.NotOpen = quoteError(err)
		return
	}
	if err != nil {
		w.Refusal = errorAsReason(err)
	}
	w.Candidate = cmp.Or(candidate, w.Candidate)
	if pause != nil {
		w.pause = &heldPause{Pause: pause, epoch: g.Epoch, began: time.Now()}
		for _, b := range pause.Ended() {
			w.Terminated = append(w.Terminated, sessionReason(b.LockHolder))
		}
	}
	if phase == fsm.Resume && w.pause != nil {
		w.Paused, w.pause = w.pause.age(), nil
		t.wakeMetadata.Notify()
	}
}

// quoteError returns an error's text on one line. Errors of libraries can have several lines.
func quoteError(err error) fsm.Reason {
	return fsm.Quote(strings.Join(strings.Fields(err.Error()), " "))
}

// errorAsReason converts an error for the group's history. It retains the reason code of an error that has one, also
// within a list of objections.
func errorAsReason(err error) fsm.Reason {
	if typed, ok := err.(fsm.Describable); ok { // Unwrapping would lose the text of a wrapper.
		return typed.AsReason()
	}
	var reasons []fsm.Reason
	for _, item := range errlist.Split(err) {
		reasons = append(reasons, errorAsReason(item))
	}
	if reasons == nil {
		return quoteError(err)
	}
	return fsm.JoinReasons(reasons...)
}

// sessionReason describes, for the group's history, a session that was terminated because it held a lock.
func sessionReason(h plan.LockHolder) fsm.Reason {
	var move, command fsm.Reason
	if h.Move {
		move = fsm.ReasonShardMove.With()
	}
	if h.Command != "" {
		command = fsm.ReasonRemark.With(fsm.Quote(h.Command))
	}
	return fsm.ReasonSession.With(coded.Database(h.Database), h.Group, coded.Address(h.Node.String()), move, h.Pid,
		coded.Role(h.User), strconv.Quote(h.App), coded.State(h.State), h.Age.Round(time.Millisecond),
		coded.AsRemark(command))
}

// proposeNextPhase proposes the Raft command that moves a switchover or restart to its next phase. The command carries
// the durations of the finished phases.
func (t *term) proposeNextPhase(ctx context.Context, g fsm.Group, a decide.MoveOperation) {
	m := fsm.OperationMove{Group: g.ID, ID: a.ID, From: a.From, To: a.To, Node: a.Node, Reason: a.Reason}
	if w := t.operations[g.ID]; w != nil && w.op == a.ID {
		w.finishStep()
		m.Steps, m.PausedMS = w.steps, w.Paused.Milliseconds()
		w.steps, w.proposedPhase = nil, w.Phase
	}
	t.commit(ctx, m)
}

// cancelAllPauses lets all paused clients continue when this node's Raft term ends. The next leader repeats the current
// phase of each switchover or restart.
func (t *term) cancelAllPauses() {
	for _, w := range t.operations {
		t.cancelPause(w)
	}
	for _, p := range t.abortedPauses {
		t.wg.Go(p.Cancel)
	}
}
