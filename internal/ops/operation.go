package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
	"uuid"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

// NewOperation returns the record of a switchover, failover or restart, with a new random ID.
func NewOperation(kind fsm.OperationKind, by fsm.Author, now time.Time) fsm.Operation {
	return fsm.Operation{ID: uuid.New().String(), Kind: kind, By: by, At: now.UTC().Truncate(time.Millisecond)}
}

// OperationPlan is a validated request for a switchover, a failover or the restart of a primary. It has not been
// submitted yet.
type OperationPlan struct {
	fsm.OperationPut

	OnStep func(fsm.Step) // Run calls it for each completed phase. It may be nil.

	r              *Runner
	before         fsm.Group
	timeout        time.Duration
	awaitsElection bool
}

func (r *Runner) planOperation(g fsm.Group, kind fsm.OperationKind, timeout time.Duration) *OperationPlan {
	put := fsm.OperationPut{Group: g.ID, Operation: NewOperation(kind, r.By, r.Now())}
	return &OperationPlan{OperationPut: put, r: r, before: g, timeout: timeout}
}

// CheckPreconditions returns the refusals that the state machine would give to the operation. It returns nil if st has
// no Raft leader, because the state may then be stale.
func (p *OperationPlan) CheckPreconditions(st view.Status) error {
	if st.Raft.Leader == "" {
		return nil
	}
	return CheckPreconditions(st.State, p.OperationPut)
}

// Run submits the operation and waits for its end. It does not wait for a scheduled operation. If a switchover or
// restart is aborted after the primary has stopped, Run also waits for the next primary, so that the error can name it.
// The plan's timeout does not count the time in which the primary's checkpoint advances.
func (p *OperationPlan) Run(ctx context.Context) (OperationResult, error) {
	if err := p.r.Submit(ctx, p.OperationPut); err != nil || !p.Operation.Due.IsZero() {
		if IsError[*RefusedError](err) {
			st, _ := ReadCluster(ctx, p.r) // Without a state, the refusal is reported alone.
			err = WithRefusals(err, st.State, p.OperationPut)
		}
		return OperationResult{Operation: p.Operation}, err
	}
	var res OperationResult
	primary := p.r.watchServer()
	err := primary.await(ctx, p.timeout, func(ctx context.Context) (err error) {
		res, err = p.awaitEnd(ctx, primary)
		return err
	})
	if IsError[*UnfinishedError](err) && (p.Operation.AcceptLoss || p.Operation.Trust) {
		err = cmp.Or(p.withdraw(ctx), err)
	}
	return res, err
}

// withdrawTimeout is how long a command that has stopped waiting tries to withdraw its failover.
const withdrawTimeout = 10 * time.Second

// withdraw cancels a failover that may give up commits, because the nodes that have them can return after the operator
// has stopped waiting. It returns the error for the operator, or nil if the failover could not be cancelled.
func (p *OperationPlan) withdraw(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	drop := fsm.OperationDrop{
		Group: p.Group, ID: p.Operation.ID, Reason: fsm.ReasonCancelled.With(p.r.By), Cancel: true,
	}
	if err := p.r.Submit(ctx, drop); err != nil {
		p.r.Notifyf("could not withdraw the failover: %v", err)
		return nil
	}
	return Unfinishedf("no primary was elected in time, so the failover was withdrawn:" +
		"\nHINT: 'matriarch status' says what the election needs; repeat the command with a longer --wait")
}

// awaitEnd waits for the end of the submitted operation, and shows the primary's checkpoint meanwhile.
func (p *OperationPlan) awaitEnd(ctx context.Context, primary *serverWatch) (OperationResult, error) {
	read := func() (view.Status, error) {
		st, _ := ReadCluster(ctx, p.r) // Nodes may be unreachable for a moment.
		if st.State == nil {
			return st, nil
		}
		if op := st.State.Groups[p.Group].Op; op.BlocksClients() && op.Phase == fsm.Check {
			primary.refresh(ctx, st.State.Nodes[op.From])
		} else {
			p.r.ShowProgress()
		}
		return st, nil
	}
	res, err := AwaitOperation(ctx, read, p.before, p.Operation, p.OnStep)
	abort, isAborted := errors.AsType[*AbortedError](err)
	if isAborted && abort.hasInterruptedWrites() {
		abort = awaitPrimaryAfterAbort(ctx, read, &res)
		err = abort
	}
	if isAborted && p.awaitsElection {
		err = nil
		if p.before.Epoch.Less(res.Group.Epoch) {
			read = func() (view.Status, error) { return ReadCluster(ctx, p.r) }
			res, err = AwaitOperation(ctx, read, p.before, fsm.Operation{Kind: fsm.Failover}, nil)
		}
		res.Abort = abort
	}
	switch holder := res.Group.Lease.Holder; {
	case holder == "":
	case p.Operation.Kind == fsm.Failover && holder == p.Operation.To:
		// The candidate may be the former primary, if its lease has ended since the plan was made.
		res.PrimaryAfter = RequestedPrimary
	case holder == p.before.Lease.Holder:
		res.PrimaryAfter = SamePrimary
	case p.Operation.To == "" || holder == p.Operation.To:
		res.PrimaryAfter = RequestedPrimary
	default:
		res.PrimaryAfter = OtherPrimary
	}
	return res, err
}

// awaitPrimaryAfterAbort waits until the group of an aborted switchover or restart has a primary again, but no longer
// than its clients would wait. It updates res, and returns the abort with the new primary's name.
func awaitPrimaryAfterAbort(ctx context.Context, read func() (view.Status, error), res *OperationResult) *AbortedError {
	ctx, cancel := context.WithTimeout(ctx, decide.MaxPause)
	defer cancel()
	id := res.Group.ID
	abort := newAbortedError(res.State, id, res.Operation)
	for abort.Primary == "" && poll.Sleep(ctx, poll.Interval) {
		// A node that lags may still show the primary from before the operation.
		if st, _ := read(); st.State != nil && st.State.Index >= res.State.Index {
			res.State, res.Group = st.State, st.State.Groups[id]
			abort = newAbortedError(res.State, id, res.Operation)
		}
	}
	return abort
}

// PrimaryAfter says which node is the primary after a switchover, failover or restart: none, the same node as before,
// the requested standby, or another standby.
type PrimaryAfter int

// These are the possible primaries after an operation.
const (
	NoPrimary        PrimaryAfter = iota
	SamePrimary                   // The former primary has stayed, or was elected again.
	RequestedPrimary              // The candidate has taken over, or any standby if the operation names none.
	OtherPrimary                  // A standby other than the candidate has taken over.
)

// OperationResult holds the last observed state of a switchover, failover or restart, and of its group.
type OperationResult struct {
	Operation fsm.Operation
	Group     fsm.Group
	State     *fsm.State // nil for a scheduled operation

	PrimaryAfter PrimaryAfter  // set by OperationPlan.Run
	Abort        *AbortedError // set instead of an error if the option AwaitElection applies
}

// AwaitOperation polls the cluster's status with the function read until the switchover, failover or restart op has
// ended. The argument before is the group as it was when op was submitted. The callback onStep receives each completed
// phase, and may be nil. A status without a state is ignored, and an error from read ends the wait.
//
// AwaitOperation returns an AbortedError if the cluster has aborted the operation, and an UnfinishedError if ctx ends
// first.
func AwaitOperation(
	ctx context.Context, read func() (view.Status, error), before fsm.Group, op fsm.Operation, onStep func(fsm.Step),
) (OperationResult, error) {
	res := OperationResult{Operation: op}
	reason := "no node is reachable"
	reported := 0
	group := before.ID.Label(true)
	err := poll.Until(ctx, poll.Interval, func() (bool, error) {
		st, err := read()
		if err != nil || st.State == nil {
			return false, err
		}
		g, ok := st.State.Groups[before.ID]
		if !ok {
			return false, fmt.Errorf("group %d no longer exists", before.ID)
		}
		res.Group = g
		res.State = st.State
		reason = cmp.Or(st.LeaderDecisions[g.ID].Reason, reason)
		group = st.State.Label(g.ID)
		hasEnded := g.LastOp != nil && g.LastOp.ID == op.ID
		isRunning := g.Op != nil && g.Op.ID == op.ID
		if hasEnded {
			res.Operation = *g.LastOp
		} else if isRunning {
			res.Operation = *g.Op
		}
		for ; onStep != nil && reported < len(res.Operation.Steps); reported++ {
			onStep(res.Operation.Steps[reported])
		}
		switch {
		case isRunning: // A newer epoch may stem from an election that preceded the operation.
		// A successful failover leaves no record except the new epoch.
		case op.Kind == fsm.Failover && before.Epoch.Less(g.Epoch):
			return g.IsOpen(), nil
		case hasEnded && !res.Operation.Succeeded():
			return false, newAbortedError(st.State, g.ID, res.Operation)
		}
		return hasEnded, nil
	})
	if op.Kind == fsm.Failover {
		return res, OrUnfinished(err,
			"no primary has opened so far, and the failover is still pending:"+
				"\nDETAIL: %s;"+
				"\nHINT: 'matriarch status' says what the election needs", reason)
	}
	return res, OrUnfinished(err, "stopped waiting, but the %s is still in progress (step: %s):\n"+
		"HINT: 'matriarch list' shows it, and 'matriarch %[1]s%[3]s --cancel' aborts it until the primary stops",
		op.Kind, cmp.Or(res.Operation.Phase, fsm.Check).Describe(op.Kind), group.Flag())
}

// PlanCancel returns the group's scheduled operation of the given kind, or else its running operation of that kind,
// together with the Raft command that cancels the operation. The kind is fsm.Switchover or fsm.Restart, or empty for
// either.
func (r *Runner) PlanCancel(
	s *fsm.State, g fsm.Group, kind fsm.OperationKind,
) (*fsm.Operation, fsm.OperationDrop, error) {
	hint := ""
	for _, op := range []*fsm.Operation{g.Scheduled, g.Op} {
		switch {
		case !op.BlocksClients():
		case kind == "" || op.Kind == kind:
			drop := fsm.OperationDrop{Group: g.ID, ID: op.ID, Reason: fsm.ReasonCancelled.With(r.By), Cancel: true}
			return op, drop, nil
		default:
			hint = fmt.Sprintf(", but a %s is: cancel it with 'matriarch %s%s --cancel'", op.Kind, op.Kind,
				s.Label(g.ID).Flag())
		}
	}
	return nil, fsm.OperationDrop{},
		fmt.Errorf("no %s is scheduled or in progress%s", cmp.Or(kind, "switchover or restart"), hint)
}
