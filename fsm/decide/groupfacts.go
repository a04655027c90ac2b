package decide

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// GroupView holds all inputs of the Raft leader's decision about one group.
type GroupView struct {
	State *fsm.State
	Group fsm.Group
	// SinceKeepalive has the time since each node's last keepalive. It omits nodes that have sent none in this Raft
	// term.
	SinceKeepalive map[fsm.NodeID]time.Duration
	Recruits       []Recruit             // Recruits are the members' answers in the current election.
	Refusals       map[fsm.NodeID]string // Refusals say why other members have not joined the election yet.
	RecruitingFor  time.Duration         // RecruitingFor is the age of the current election, or 0.
	QuorumFor      time.Duration         // QuorumFor is how long the election has had a quorum, or 0.
	// CopyFailures say why the last copy of WAL to a member has failed in the current election.
	CopyFailures map[fsm.NodeID]string
	// LeadingFor is how long this node has been the Raft leader. The nodes that SinceKeepalive omits have been silent
	// for at least this long.
	LeadingFor time.Duration
	// SinceColdStart is the time since Group.ColdStartAt, or 0 if that is not set.
	SinceColdStart time.Duration
	// HolderSilence is how long the lease holder has been silent, if SinceKeepalive omits it. It exceeds LeadingFor if
	// the holder was the previous Raft leader.
	HolderSilence time.Duration
	// HolderInstance is the sentinel in the last keepalive of the lease holder's node, if it has sent one in this term.
	HolderInstance string
	// HolderAgentDied means that the lease holder's agent was killed, and has sent no keepalive since.
	HolderAgentDied bool
	// ReadLeaseLeft is for how long the holder of a revoked lease may still answer queries.
	ReadLeaseLeft time.Duration
	// LeaseSilence is how long the sentinel that has the lease is known to have sent no keepalive.
	LeaseSilence    time.Duration
	LastReportedLSN fsm.LSN // LastReportedLSN is the last position that the last holder reported.
	// RecentLeaseEnds counts how often the last holder has lost its lease within CrashRestartWindow.
	RecentLeaseEnds int
	// SinceFailover is the time since Group.FailoverAt, or 0 if that is not set.
	SinceFailover time.Duration
	SinceLastOp   time.Duration // SinceLastOp is the time since Group.LastOp was requested.
	Due           bool          // The scheduled operation is due.
	Overdue       time.Duration // Overdue is how long the scheduled operation has been due.
	Work          Work
	Probes        map[fsm.NodeID]Probe // Probes has each standby's recent probe of the lease holder.
	Probing       bool                 // Probes are running, or too recent to be repeated.
	SinceReached  time.Duration        // SinceReached is the time since the holder's port answered a probe, or 0.

	// SinceUnhealthy has the time since each member's fault began or, if the member is healthy, since its last fault
	// ended. It omits the members that were never unhealthy.
	SinceUnhealthy map[fsm.NodeID]time.Duration
}

// GroupFacts extends a GroupView with derived values that several of the Raft leader's rules need.
type GroupFacts struct {
	GroupView
	Members        []fsm.Node
	QuorumRecruits []Recruit // QuorumRecruits are the answers that count towards the election's quorum.
	// HasQuorum means that enough members have answered for an election. Otherwise Shortfall says what is missing.
	HasQuorum bool
	Shortfall fsm.Reason
	// Ranked lists the answering members that may become primary, best first.
	Ranked  []Recruit
	Pending []fsm.NodeID // Pending lists the live members that have neither answered nor refused.
}

func groupFacts(v GroupView) GroupFacts {
	f := GroupFacts{GroupView: v, Members: v.State.Members(v.Group.ID)}
	for _, r := range v.Recruits {
		if r.countsForQuorum(v.State, v.Group) {
			f.QuorumRecruits = append(f.QuorumRecruits, r)
		}
	}
	f.Ranked = f.rankCandidates()
	f.HasQuorum, f.Shortfall = f.recruitsHaveAllCommits()
	if f.isAsynchronous() && !f.HasQuorum && !v.Group.Sync.Unknown {
		f.HasQuorum, f.Shortfall = f.checkAsyncElection()
	}
	isTrusted := f.isRecruited(f.trustedNode()) && !f.namedPrimaryHasLostWAL()
	if isTrusted || f.acceptsLoss() && v.RecruitingFor >= AliveWithin {
		f.HasQuorum, f.Shortfall = true, fsm.Reason{}
	}
	for _, n := range f.Members {
		if f.isAlive(n.ID) && !f.isRecruited(n.ID) && v.Refusals[n.ID] == "" && !v.State.IsPassive(n) {
			f.Pending = append(f.Pending, n.ID)
		}
	}
	return f
}

// isAsynchronous reports whether the mode off has taken effect. That happens when the primary proposes the empty set,
// when the next lease is granted with it, or at once if the set is already empty. Until then, an election follows the
// rules of a synchronous group.
func (f GroupFacts) isAsynchronous() bool {
	return f.Group.Mode == fsm.Off && f.Group.Sync.Target().K == 0
}

func nodesOf(rs []Recruit) (ids []fsm.NodeID) {
	for _, r := range rs {
		ids = append(ids, r.Node)
	}
	return ids
}

// checkAsyncElection reports whether an asynchronous group may elect a standby, and otherwise says why not. The best
// standby must be at most maximum_lag behind the former primary's last reported position. If the former primary's agent
// is alive, the election first waits restart_wait for that server.
func (f GroupFacts) checkAsyncElection() (bool, fsm.Reason) {
	settings := f.State.Cluster.Settings
	if f.isAlive(f.Group.LastHolder) && f.RecruitingFor < settings.RestartWait {
		return false, fsm.ReasonAwaitingAsyncPrimary.With(f.lastHolderName(),
			(settings.RestartWait - f.RecruitingFor).Round(time.Second))
	}
	if len(f.Ranked) == 0 {
		return false, fsm.ReasonNoCandidate.With()
	}
	if lag := int64(f.LastReportedLSN) - int64(f.Ranked[0].LSN); lag > settings.MaximumLag {
		return false, fsm.ReasonCandidateLags.With(
			f.State.Name(f.Ranked[0].Node), lag, coded.AsFormer(f.lastHolderName()),
			coded.AsExpected(settings.MaximumLag))
	}
	return true, fsm.Reason{}
}

// HasQuorum reports whether enough members have answered in the group's election to elect a primary.
func HasQuorum(v GroupView) bool { return groupFacts(v).HasQuorum }

func (f GroupFacts) holderName() string { return f.State.Name(f.Group.Lease.Holder) }

func (f GroupFacts) lastHolderName() string { return f.State.Name(f.Group.LastHolder) }

// failsToStart reports whether a member's PostgreSQL has been started repeatedly and has not answered.
func (f GroupFacts) failsToStart(id fsm.NodeID) bool {
	return f.State.Nodes[id].Report.Conditions.Has(fsm.StartFails)
}

// dropOperation returns the action that aborts an operation, and the reason for it.
func (f GroupFacts) dropOperation(op *fsm.Operation, why fsm.Reason) (ClusterAction, fsm.Reason) {
	return DropOperation{op.ID, why}, why
}

// nameCandidate returns, for display, the name of the node that an operator has requested as the next primary. If no
// node was requested, the result is displayed as "the best standby".
func (f GroupFacts) nameCandidate() fsm.Reason {
	return fsm.Quote(f.State.Name(f.Group.Op.To)).Or(fsm.ReasonBestStandby.With())
}

func (f GroupFacts) groupLabel() fsm.GroupLabel { return f.State.Label(f.Group.ID) }
