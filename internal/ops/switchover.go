package ops

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/leader"
	"matriarch/internal/view"
)

// SwitchoverOptions describes a switchover.
type SwitchoverOptions struct {
	Candidate fsm.NodeID // If empty, the best standby takes over.
	At        time.Time  // If zero, the switchover starts immediately.
	// Force terminates blocking transactions, abandons the logical slots that the candidate does not have, and accepts
	// a candidate whose host cannot serve the data.
	Force     bool
	WaitMoves time.Duration // how long the switchover waits for shard moves
	Timeout   time.Duration // how long OperationPlan.Run waits, in addition to WaitMoves

	// RequireUnpaused makes the request fail with ErrPaused if the group is under maintenance or has automatic failover
	// off.
	RequireUnpaused bool
	// AwaitElection makes OperationPlan.Run wait for a new primary if an election replaces the aborted switchover. The
	// abort is then reported in OperationResult.Abort, and not as an error.
	AwaitElection bool
}

// maxWaitMoves is the longest time that a switchover may wait for Citus shard moves. The wait is limited because no
// other group can switch over meanwhile.
const maxWaitMoves = 24 * time.Hour

// Validate returns an OptionError for options that no cluster would accept.
func (o SwitchoverOptions) Validate() error { return checkWaitMoves(o.WaitMoves) }

func checkWaitMoves(wait time.Duration) error {
	if wait < 0 || wait > maxWaitMoves {
		return BadOptionf("--wait-moves %s must be between 0s and %s",
			fsm.FormatDuration(wait), fsm.FormatDuration(maxWaitMoves))
	}
	return nil
}

// PlanSwitchover prepares a switchover of a group. The Raft leader checks the candidate when the switchover begins.
func (r *Runner) PlanSwitchover(g fsm.Group, o SwitchoverOptions) (*OperationPlan, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if o.RequireUnpaused && g.IsPaused() {
		return nil, ErrPaused
	}
	p := r.planOperation(g, fsm.Switchover, o.Timeout+o.WaitMoves)
	op := &p.Operation
	op.To = o.Candidate
	op.Due = o.At
	op.Force = o.Force
	op.ShardMoveWait = o.WaitMoves
	op.OverridesFailoverOff, p.awaitsElection = g.AutoFailoverOff, o.AwaitElection
	return p, nil
}

// FetchCandidate asks the Raft leader which node the planned switchover would promote now. If the leader would refuse
// the switchover, the error gives the reason.
func (p *OperationPlan) FetchCandidate(ctx context.Context) (fsm.NodeID, error) {
	question := leader.SwitchoverCheck{
		Group: p.Group, To: p.Operation.To, Force: p.Operation.Force, WaitsForMoves: p.Operation.ShardMoveWait > 0,
	}
	return CallLeader(ctx, p.r.Client, leader.WouldSwitch, question)
}

// CheckSwitchover returns a RefusedError if the cluster's state forbids the planned switchover, or if it has no
// candidate, so that the operator is not asked in vain. The Raft leader does the other checks when it begins.
func (p *OperationPlan) CheckSwitchover(ctx context.Context, st view.Status) error {
	if err := p.CheckPreconditions(st); err != nil {
		return err
	}
	op := p.Operation
	if startsLater := !op.Due.IsZero() || op.ShardMoveWait > 0; startsLater {
		return nil
	}
	err := p.r.CheckWithRetries(ctx, st, func(st view.Status) error {
		if !st.Raft.Leads { // Only the Raft leader knows which standbys are responding.
			return nil
		}
		to, err := decide.ChooseSwitchoverCandidate(st.State, st.State.Groups[p.Group], op.To, st.SinceKeepalive)
		if err != nil {
			return err
		}
		return decide.CheckCandidateHost(st.State, op, to)
	})
	if err != nil {
		return Refusef("%v", err)
	}
	return nil
}
