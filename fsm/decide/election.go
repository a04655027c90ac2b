package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

func (f GroupFacts) opCandidate() fsm.NodeID {
	if f.Group.Op == nil {
		return ""
	}
	return f.Group.Op.To
}

// awaitsRequestedCandidate reports whether the election could end if no particular candidate had been requested.
func (f GroupFacts) awaitsRequestedCandidate() bool {
	return f.opCandidate() != "" && f.winner() == nil && len(f.Ranked) > 0
}

// candidateGrace is how long the election waits for the candidate asked for.
func (f GroupFacts) candidateGrace() time.Duration {
	if to := f.Group.Op.To; f.Group.Op.Kind == fsm.Restart && f.isAlive(to) &&
		!f.failsToStart(to) {
		return RestartGrace
	}
	return AliveWithin
}

// winner returns the candidate that an operator named, or else the best one, or nil. The winner must certainly have
// every acknowledged commit, unless the operator trusts it or accepts the loss. Even the best candidate may not
// qualify, because an ineligible node can have more WAL.
func (f GroupFacts) winner() *Recruit {
	to := f.opCandidate()
	if f.Group.Op != nil && f.Group.Op.Trust {
		if f.namedPrimaryHasLostWAL() {
			return nil
		}
		return f.recruitOf(to)
	}
	if f.isFailoverOff() {
		for _, r := range f.Ranked {
			if r.Node == f.Group.LastHolder && f.hasAllCommits(r) {
				return &r
			}
		}
		return nil
	}
	if f.inFailoverCooldown() || f.awaitsCrashedPrimary() || f.lastPrimaryIsRestarting() {
		for _, r := range f.Ranked {
			if r.Node == f.Group.LastHolder && f.hasAllCommits(r) && !f.isLastResort(r) {
				return &r
			}
		}
	}
	for _, r := range f.candidatesByClass() {
		if (to == "" || r.Node == to) && f.hasAllCommits(r) {
			return &r
		}
	}
	if f.acceptsLoss() && f.RecruitingFor >= AliveWithin {
		return f.recruitOf(to)
	}
	return nil
}

// namedPrimaryHasLostWAL reports whether the member that was named at the end of a maintenance has since shown a loss
// of WAL. Replay reads every record, so it can find damage that the comparison of the members' WAL did not.
func (f GroupFacts) namedPrimaryHasLostWAL() bool {
	r := f.recruitOf(f.opCandidate())
	return r != nil && f.Group.Op.WALCompared && r.HasLostWAL(f.State, f.Group)
}

// unpromotedHolder returns the node whose grant has ended without a recorded promotion, if the newest grant did.
func unpromotedHolder(g fsm.Group) fsm.NodeID {
	if last, _ := g.LastGrant(); last.Timeline == 0 && !g.HasHolder() {
		return last.Holder
	}
	return ""
}

// acceptsLoss reports whether an operator accepts the loss of data for a candidate that has answered and has the
// group's history.
func (f GroupFacts) acceptsLoss() bool {
	op := f.Group.Op
	return op != nil && op.AcceptLoss &&
		slices.ContainsFunc(f.Recruits, func(r Recruit) bool { return r.Node == op.To && r.hasGroupHistory(f.Group) })
}

// These are the delays before the leader's reason suggests a manual failover.
const (
	failoverHintAfter = 10 * time.Second
	// A live member's PostgreSQL may still be starting, and may have the most WAL.
	failoverHintAfterIfStarting = time.Minute
)

// manualFailoverHint returns the command that elects a primary from the members that have answered.
func (f GroupFacts) manualFailoverHint() fsm.Reason {
	starting := slices.ContainsFunc(f.Members, func(n fsm.Node) bool { return f.isAlive(n.ID) && !f.isRecruited(n.ID) })
	if f.RecruitingFor < failoverHintAfter || starting && f.RecruitingFor < failoverHintAfterIfStarting ||
		f.Group.Op != nil {
		return fsm.Reason{}
	}
	hint := fsm.ReasonAcceptLossByHand
	if f.Group.Sync.Unknown {
		hint = fsm.ReasonTrustByHand
	}
	all := slices.DeleteFunc(slices.Concat(f.Ranked, f.QuorumRecruits, f.Recruits),
		func(r Recruit) bool { return !f.Group.MayHoldLease(r.Node) })
	if len(all) == 0 {
		return because("start_a_member")
	}
	best := all[0]
	if i := slices.IndexFunc(all, func(r Recruit) bool { return r.hasGroupHistory(f.Group) }); i >= 0 {
		best = all[i]
	} else {
		// Data of another history can be trusted only after a recovery.
		hint = fsm.ReasonRecoverByHand
	}
	for _, r := range all { // A member that has lost WAL may still have more than the others.
		if r.HasLostWAL(f.State, f.Group) && r.hasGroupHistory(f.Group) && r.Lineage == best.Lineage &&
			r.LSN > best.LSN {
			best = r
		}
	}
	name := f.State.Name(best.Node)
	return hint.With(f.Group.ID, name, name)
}

// explainWinner says why the recruit was chosen.
func (f GroupFacts) explainWinner(w Recruit) fsm.Reason {
	op := f.Group.Op
	switch hasQuorum, _ := f.recruitsHaveAllCommits(); {
	case op == nil || op.To != w.Node || !op.AcceptLoss || hasQuorum && f.hasAllCommits(w):
		return fsm.ReasonBestRecruit.With()
	case f.LastReportedLSN > w.LSN:
		lost := fsm.ReasonBytesLost.With(uint64(f.LastReportedLSN-w.LSN), f.lastHolderName())
		return fsm.ReasonLossAccepted.With(op.By, fsm.ReasonRemark.With(lost))
	}
	return fsm.ReasonLossAccepted.With(op.By, "")
}

// recruitsHaveAllCommits reports whether the recruits that prove something have every acknowledged commit, and if not,
// why.
func (f GroupFacts) recruitsHaveAllCommits() (bool, fsm.Reason) {
	hasLastRecord := slices.ContainsFunc(f.QuorumRecruits,
		func(r Recruit) bool { return hasShutdownRecord(f.Group, r) })
	return f.checkQuorum(nodesOf(f.QuorumRecruits), hasLastRecord)
}

func (f GroupFacts) recruitOf(id fsm.NodeID) *Recruit {
	for _, r := range f.Recruits {
		if r.Node == id && f.Group.MayHoldLease(id) {
			return &r
		}
	}
	return nil
}

// syncCandidates lists the members other than the winner that may confirm commits.
func syncCandidates(members []fsm.Node, winner fsm.NodeID) (out []fsm.NodeID) {
	for _, n := range members {
		if n.ID != winner && !n.Tags.NoSync && n.Postgres != "" {
			out = append(out, n.ID)
		}
	}
	return out
}

// lastPrimaryCanReturn reports whether the last holder was promoted and can start again, and no operation is running.
func (f GroupFacts) lastPrimaryCanReturn() bool {
	last := f.Group.LastHolder
	return f.Group.Op == nil && unpromotedHolder(f.Group) == "" && f.isAlive(last) && !f.failsToStart(last)
}

// inFailoverCooldown reports whether the group has just failed over, and its last holder can come back.
func (f GroupFacts) inFailoverCooldown() bool {
	return f.changedPrimaryRecently() && f.lastPrimaryCanReturn()
}

// awaitsCrashedPrimary reports whether a crashed primary gets time to start again.
func (f GroupFacts) awaitsCrashedPrimary() bool {
	return f.Group.StayOnCrash && f.RecruitingFor < CrashRestartWait && f.RecentLeaseEnds <= maxCrashReturns &&
		f.lastPrimaryCanReturn() && !f.lastPrimaryIsUnhealthy()
}

// lastPrimaryIsRestarting reports whether the last primary was shut down cleanly, no operator has asked for another
// primary, and its node is about to start it again. Only that server has the unlogged tables and the original slots. A
// holder whose lease expired during a reboot could not release it, and reports the clean shutdown as a recruit instead.
func (f GroupFacts) lastPrimaryIsRestarting() bool {
	g, last := f.Group, f.Group.LastHolder
	if g.Op != nil || unpromotedHolder(g) != "" || f.lastPrimaryIsUnhealthy() {
		return false
	}
	if r := f.recruitOf(last); r != nil && r.StoppedAsPrimary {
		return true
	}
	released := g.Shutdown != nil && g.Shutdown.Epoch == g.Epoch
	return released && f.RecruitingFor < RestartGrace && f.lastPrimaryCanReturn()
}

// isFailoverOff reports whether only the last primary may be elected, because automatic_failover is off.
func (f GroupFacts) isFailoverOff() bool { return f.Group.AutoFailoverOff && f.Group.Op == nil }

func (f GroupFacts) isAlive(id fsm.NodeID) bool {
	ago, heard := f.SinceKeepalive[id]
	return heard && ago < AliveWithin
}

// outageLimit returns how long an operation may leave the group without a primary. A live candidate gets longer,
// because it may have much WAL to replay.
func (f GroupFacts) outageLimit() time.Duration {
	if f.isAlive(f.Group.Op.To) {
		return checkLimit
	}
	return RestartGrace
}

func (f GroupFacts) changedPrimaryRecently() bool {
	return f.SinceFailover > 0 && f.SinceFailover < FailoverCooldown
}

func (f GroupFacts) isRecruited(id fsm.NodeID) bool { return slices.Contains(nodesOf(f.Recruits), id) }

// hasAllCommits reports whether c certainly has every acknowledged commit: the recruits that have no more WAL than c
// suffice by themselves. Other recruits may have more WAL, which was never acknowledged.
func (f GroupFacts) hasAllCommits(c Recruit) bool {
	var behind []fsm.NodeID
	for _, r := range f.QuorumRecruits {
		if r.Node == c.Node || r.Lineage.Less(c.Lineage) || (r.Lineage == c.Lineage && r.LSN <= c.LSN) {
			behind = append(behind, r.Node)
		}
	}
	ok, _ := f.checkQuorum(behind, hasShutdownRecord(f.Group, c))
	return ok || f.Group.Mode == fsm.Off
}
