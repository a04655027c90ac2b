package ops

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
)

// SwitchoverOptions describes a switchover.
type SwitchoverOptions struct {
	Candidate fsm.NodeID    // If empty, the best standby takes over.
	At        time.Time     // If zero, the switchover begins at once.
	Force     bool          // Ends blocking transactions, and gives up permanent slots that are not copied yet.
	WaitMoves time.Duration // how long the switchover waits for shard moves
	Timeout   time.Duration // how long Run waits, in addition to WaitMoves

	RequireUnpaused bool // Refuses a paused group with ErrPaused.
	AwaitElection   bool // See FailoverOptions.
}

// maxWaitMoves limits WaitMoves, because no other group can switch over meanwhile.
const maxWaitMoves = 24 * time.Hour

// PlanSwitchover prepares a switchover of a group. The Raft leader checks the candidate when the switchover begins.
func (r *Runner) PlanSwitchover(g fsm.Group, o SwitchoverOptions) (*OperationPlan, error) {
	switch {
	case o.WaitMoves < 0 || o.WaitMoves > maxWaitMoves:
		return nil, BadOptionf("--wait-moves %s must be 0s to %s", o.WaitMoves, maxWaitMoves)
	case o.RequireUnpaused && g.IsPaused():
		return nil, ErrPaused
	}
	p := r.planOperation(g, fsm.Switchover, o.Timeout+o.WaitMoves)
	op := &p.Operation
	op.To, op.Due, op.Force, op.WaitMoves = o.Candidate, o.At, o.Force, o.WaitMoves
	op.OverridesFailoverOff, p.awaitsElection = g.AutoFailoverOff, o.AwaitElection
	return p, nil
}

// AskCandidate returns the node that a switchover would promote now, or the Raft leader's reason for a refusal.
func (p *OperationPlan) AskCandidate(ctx context.Context) (fsm.NodeID, error) {
	question := admin.SwitchoverCheck{Group: p.Group, To: p.Operation.To, Force: p.Operation.Force}
	return CallLeader(ctx, p.r.Client, admin.WouldSwitch, question)
}
