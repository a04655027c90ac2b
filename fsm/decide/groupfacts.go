package decide

import (
	"time"

	"matriarch/fsm"
)

// GroupView holds everything the leader's decision about one group may depend on.
type GroupView struct {
	State *fsm.State
	Group fsm.Group
	// SinceKeepalive has the time since each node's last keepalive. It omits nodes that sent none in this term.
	SinceKeepalive map[fsm.NodeID]time.Duration
	Recruits       []Recruit             // Recruits are the answers for the next epoch.
	Refusals       map[fsm.NodeID]string // Refusals say why other members could not be recruited yet.
	RecruitingFor  time.Duration         // RecruitingFor is 0 until recruiting for the next epoch begins.
	QuorumFor      time.Duration         // QuorumFor is how long the recruits have sufficed, or 0.
	// LeadingFor is the age of this term, and so the silence of the nodes that SinceKeepalive omits.
	LeadingFor time.Duration
	// HolderSilence applies to a holder that SinceKeepalive omits. It exceeds LeadingFor if the holder was the previous
	// Raft leader.
	HolderSilence   time.Duration
	LastReportedLSN fsm.LSN // LastReportedLSN is the last position that the last holder reported.
	// RecentLeaseEnds counts the ends of the last holder's lease within CrashRestartWindow.
	RecentLeaseEnds int
	// SinceFailover is the time since the last unplanned change of primary, or 0 if there was none.
	SinceFailover time.Duration
	Due           bool          // The scheduled operation is due.
	Overdue       time.Duration // Overdue is how long it has been due.
	Work          Work
	Probes        map[fsm.NodeID]Probe // Probes are the recent probes of this epoch's holder.
	Probing       bool                 // Probes are running, or too recent to be repeated.

	// SinceUnhealthyFailover is the time since an unhealthy primary was last replaced, or 0.
	SinceUnhealthyFailover time.Duration
	// SinceUnhealthySwitchover is the age of the last operation if it was such a switchover, and otherwise 0.
	SinceUnhealthySwitchover time.Duration
	SinceUnhealthy           map[fsm.NodeID]time.Duration // SinceUnhealthy omits the members that were never unhealthy.
}

// GroupFacts are derived once from a GroupView.
type GroupFacts struct {
	GroupView
	Members        []fsm.Node
	QuorumRecruits []Recruit // QuorumRecruits are the recruits whose WAL is evidence of acknowledged commits.
	HasQuorum      bool
	Shortfall      fsm.Reason
	Ranked         []Recruit
	Pending        []fsm.NodeID // Pending lists the live members that have neither answered nor refused.
}

func groupFacts(v GroupView) GroupFacts {
	f := GroupFacts{GroupView: v, Members: v.State.Members(v.Group.ID)}
	for _, r := range v.Recruits {
		if r.countsForQuorum(v.State, v.Group) {
			f.QuorumRecruits = append(f.QuorumRecruits, r)
		}
	}
	f.HasQuorum, f.Shortfall = f.recruitsHaveAllCommits()
	if v.Group.Mode == fsm.Off && !f.HasQuorum && !v.Group.Sync.Unknown && v.Group.Sync.Target().K == 0 {
		f.HasQuorum, f.Shortfall = f.checkAsyncElection()
	}
	op := v.Group.Op
	isTrusted := op != nil && op.Trust && f.isRecruited(op.To) && !f.namedPrimaryHasLostWAL()
	if isTrusted || f.acceptsLoss() && v.RecruitingFor >= AliveWithin {
		f.HasQuorum, f.Shortfall = true, fsm.Reason{}
	}
	f.Ranked = RankCandidates(v.State, v.Group, v.Recruits)
	for _, n := range f.Members {
		if f.isAlive(n.ID) && !f.isRecruited(n.ID) && v.Refusals[n.ID] == "" {
			f.Pending = append(f.Pending, n.ID)
		}
	}
	return f
}

func nodesOf(rs []Recruit) (ids []fsm.NodeID) {
	for _, r := range rs {
		ids = append(ids, r.Node)
	}
	return ids
}

// checkAsyncElection lets an asynchronous group elect a standby that is at most maximum_lag behind the last reported
// position. The former primary first gets time to come back.
func (f GroupFacts) checkAsyncElection() (bool, fsm.Reason) {
	settings := f.State.Cluster.Settings
	if f.isAlive(f.Group.LastHolder) && f.RecruitingFor < settings.RestartWait {
		return false, fsm.ReasonAwaitingAsyncPrimary.With(f.lastHolderName(),
			(settings.RestartWait - f.RecruitingFor).Round(time.Second))
	}
	ranked := RankCandidates(f.State, f.Group, f.Recruits)
	if len(ranked) == 0 {
		return false, fsm.ReasonNoCandidate.With()
	}
	if lag := int64(f.LastReportedLSN) - int64(ranked[0].LSN); lag > settings.MaximumLag {
		return false, fsm.ReasonCandidateLags.With(
			f.State.Name(ranked[0].Node), lag, f.lastHolderName(), settings.MaximumLag)
	}
	return true, fsm.Reason{}
}

// HasQuorum reports whether the recruits of a view suffice for an election.
func HasQuorum(v GroupView) bool { return groupFacts(v).HasQuorum }

func (f GroupFacts) holderName() string { return f.State.Name(f.Group.Lease.Holder) }

func (f GroupFacts) lastHolderName() string { return f.State.Name(f.Group.LastHolder) }

// failsToStart reports whether a member's PostgreSQL has been started repeatedly and has not answered.
func (f GroupFacts) failsToStart(id fsm.NodeID) bool {
	return f.State.Nodes[id].Report.Conditions.Has(fsm.StartFails)
}

// dropOperation is the decision to abort an operation.
func (f GroupFacts) dropOperation(op *fsm.Operation, why fsm.Reason) (ClusterAction, fsm.Reason) {
	return DropOperation{op.ID, why}, why
}

// nameCandidate returns the name of an operation's candidate, which the operator may have left open.
func (f GroupFacts) nameCandidate() fsm.Reason {
	return fsm.Quote(f.State.Name(f.Group.Op.To)).Or(fsm.ReasonBestStandby.With())
}
