package ops

import (
	"context"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
)

// FailoverOptions describes a failover.
type FailoverOptions struct {
	Candidate  fsm.NodeID    // If empty, the best standby takes over.
	Trust      bool          // Accepts the candidate's data as authoritative after a recovery.
	AcceptLoss bool          // Promotes the candidate even if it is missing acknowledged commits.
	Timeout    time.Duration // how long Run waits

	// AwaitElection makes OperationPlan.Run wait for a new primary if an election replaces the aborted failover. The
	// abort is then reported in OperationResult.Abort, and not as an error.
	AwaitElection bool
}

// Validate returns an OptionError for options that no cluster would accept.
func (o FailoverOptions) Validate() error {
	var errs []error
	if o.Trust && o.Candidate == "" {
		errs = append(errs, BadOptionf("--trust requires --candidate:\nHINT: name the node whose data to trust"))
	}
	if o.AcceptLoss && (o.Candidate == "" || o.Trust) {
		errs = append(errs, BadOptionf("--accept-data-loss requires --candidate, and cannot be combined with --trust"))
	}
	return errlist.Join(errs...)
}

// PlanFailover prepares a failover of a group. It refuses to stop a healthy primary if no standby can take over.
func (r *Runner) PlanFailover(
	ctx context.Context, st view.Status, g fsm.Group, o FailoverOptions,
) (*OperationPlan, error) {
	to, err := r.checkFailoverCandidate(ctx, st, g, o.Candidate)
	err = errlist.Join(o.Validate(), err)
	if o.AcceptLoss {
		err = errlist.Join(err, checkSurvivorCanOpen(st, g, o.Candidate))
	}
	if err != nil {
		return nil, WithRefusals(err, st.State, fsm.ImmediateOperation(g.ID, fsm.Failover, o.Candidate))
	}
	p := r.planOperation(g, fsm.Failover, o.Timeout)
	p.Operation.To = to
	p.Operation.Trust = o.Trust
	p.Operation.AcceptLoss = o.AcceptLoss
	p.awaitsElection = o.AwaitElection
	return p, nil
}

// checkFailoverCandidate checks the requested candidate of a failover, or chooses a candidate. It returns an empty ID
// to leave the choice to the election.
func (r *Runner) checkFailoverCandidate(
	ctx context.Context, st view.Status, g fsm.Group, to fsm.NodeID,
) (_ fsm.NodeID, err error) {
	switch {
	case !g.HasHolder():
	case to == "": // Without a candidate, the primary would win the election again.
		to, err = r.chooseStandby(ctx, g)
	default:
		err = r.CheckWithRetries(ctx, st, func(st view.Status) error {
			if !isSilent(st, g.Lease.Holder) && isSilent(st, to) {
				return fmt.Errorf("candidate %s is unreachable, and the primary %s is healthy: nothing was changed",
					st.State.Name(to), st.State.Name(g.Lease.Holder))
			}
			return nil
		})
	}
	if err != nil {
		return "", err
	}
	if n, ok := st.State.Nodes[to]; ok && !isSilent(st, n.ID) {
		if self := r.fetchSelf(ctx, n); self != nil && self.HasNoUsableData {
			return "", Refusef("cannot fail over to node %s, because it has no complete data directory: %s",
				n.Name, r.suggestRebuild(ctx, st, n))
		}
	}
	return to, nil
}

// checkSurvivorCanOpen refuses to give up commits for a primary that the default of strict would keep closed.
func checkSurvivorCanOpen(st view.Status, g fsm.Group, to fsm.NodeID) error {
	couldFollow := func(n fsm.Node) bool {
		return n.ID != to && !isSilent(st, n.ID) && !st.State.EffectiveTags(n).NoSync
	}
	if g.IsStrict() || st.State.MinStandbys(g, to) == 0 || isSilent(st, to) ||
		slices.ContainsFunc(st.State.Members(g.ID), couldFollow) {
		return nil
	}
	return Refusef("node %s would accept no clients, because it has no standby, and does not commit on one host;\n"+
		"HINT: join a new standby first, or allow such commits with 'matriarch config set%s strict=false'",
		st.State.Name(to), st.State.Label(g.ID).Flag())
}

// suggestRebuild returns the advice for a failover candidate without usable data. A restore discards commits, so it is
// suggested only if every other member has answered that it has no usable data either.
func (r *Runner) suggestRebuild(ctx context.Context, st view.Status, candidate fsm.Node) string {
	mayHaveData := queryNodes(st.State.Members(candidate.Group), func(n fsm.Node) bool {
		if n.ID == candidate.ID || n.Postgres == "" {
			return false
		}
		self := r.fetchSelf(ctx, n)
		return self == nil || !self.HasNoUsableData
	})
	if !slices.Contains(mayHaveData, true) {
		return "no other member has one either; repair the directory, or recover from a backup with 'matriarch restore'"
	}
	return fmt.Sprintf("choose another candidate; while another member is the primary, 'matriarch reinit %s' clones "+
		"the node again", candidate.Name)
}

// isSilent reports whether the Raft leader has no recent keepalive from a node.
func isSilent(st view.Status, id fsm.NodeID) bool {
	ago, hasKeepalive := st.SinceKeepalive[id]
	return !hasKeepalive || ago >= decide.AliveWithin
}

// chooseStandby returns the best standby to promote in a manual failover, using the same ranking as a switchover. If
// the primary's agent is down, there may be no streaming standby to rank. chooseStandby then returns an empty ID
// without an error, which leaves the choice to the normal election of a primary.
func (r *Runner) chooseStandby(ctx context.Context, g fsm.Group) (to fsm.NodeID, err error) {
	var last view.Status
	pollErr := r.awaitCluster(ctx, keepaliveTimeout, func(st view.Status) bool {
		last = st
		to, err = decide.ChooseCandidate(st.State, st.State.Groups[g.ID], "", st.SinceKeepalive)
		return err == nil || !slices.ContainsFunc(st.State.Members(g.ID), func(n fsm.Node) bool {
			_, hasKeepalive := st.SinceKeepalive[n.ID]
			return !hasKeepalive
		})
	})
	switch {
	case last.State == nil:
		return "", fmt.Errorf("could not read the cluster status: %w", pollErr)
	case err == nil && decide.WouldMissort(last.State, last.State.Nodes[to]):
		return "", Refusef("%s; nothing was changed;\nHINT: accept that with 'matriarch failover%s --candidate %s'",
			decide.HostObstacle(last.State, last.State.Nodes[to]), last.State.Label(g.ID).Flag(), last.State.Name(to))
	case err == nil:
		return to, nil
	case isSilent(last, g.Lease.Holder):
		return "", nil
	}
	return "", fmt.Errorf("no standby%s can take over from %s: %w; nothing was changed", last.State.Label(g.ID).Of(),
		last.State.Name(g.Lease.Holder), err)
}
