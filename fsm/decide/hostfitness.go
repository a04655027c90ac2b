package decide

import (
	"cmp"
	"slices"

	"matriarch/fsm"
)

// hostFitness says how well a member's host can serve the group's data. A lower value is better.
type hostFitness int

const (
	hostFit         hostFitness = iota
	hostLikePrimary             // The host has only faults with which the last primary has served too.
	hostIncomplete              // A file or a locale is missing, so some queries would fail.
	hostMissorts                // A collation has another version, so some queries would give wrong results.
)

// assessHost returns the fitness of a member's host, and the fault that determines it.
func assessHost(s *fsm.State, n fsm.Node) (worst hostFitness, fault fsm.Condition) {
	g := s.Groups[n.Group]
	primaryFaults := g.Host.PrimaryFaults
	if last := s.Nodes[g.LastHolder].Report; last.Role == fsm.RolePrimary { // The record may not be written yet.
		primaryFaults = slices.Concat(primaryFaults, last.Conditions)
	}
	for _, c := range n.Report.Conditions {
		fitness := hostIncomplete
		switch {
		case !c.Is(fsm.CollationMismatch, fsm.HostNeedMissing):
			continue
		case slices.ContainsFunc(primaryFaults, c.IsSameHostFault):
			fitness = hostLikePrimary
		case c.Is(fsm.CollationMismatch):
			fitness = hostMissorts
		}
		if fitness > worst {
			worst, fault = fitness, c
		}
	}
	return worst, fault
}

func fitnessOf(s *fsm.State, n fsm.Node) hostFitness {
	fitness, _ := assessHost(s, n)
	return fitness
}

// WorstHostFault returns the fault of a member's host that matters most in an election, or the zero Condition.
func WorstHostFault(s *fsm.State, n fsm.Node) fsm.Condition {
	_, fault := assessHost(s, n)
	return fault
}

// HostObstacle says why a member's host would serve the data worse than that of the group's last primary. The result is
// zero if it would not.
func HostObstacle(s *fsm.State, n fsm.Node) fsm.Reason {
	switch fitness, fault := assessHost(s, n); fitness {
	case hostMissorts:
		return becausef("%s has another collation version, so its writes can corrupt indexes on text columns "+
			"(see 'matriarch runbook collation')", n.Name)
	case hostIncomplete:
		return becausef("some queries would fail on %s: %s", n.Name, fault)
	}
	return fsm.Reason{}
}

// WouldMissort reports whether a member would give wrong results as primary, because it sorts text differently than
// the group's last primary did.
func WouldMissort(s *fsm.State, n fsm.Node) bool { return fitnessOf(s, n) == hostMissorts }

// hasHostConsent reports whether an operator has accepted a member as primary despite its faults: by naming it in
// a failover, or by forcing a switchover. No consent is needed while the last primary's own faults are not recorded.
func (f GroupFacts) hasHostConsent(id fsm.NodeID) bool {
	op := f.Group.Op
	return f.State.Cluster.ActiveProtocol < fsm.HostNeedsProtocol ||
		op != nil && op.To == id && (op.Kind == fsm.Failover || op.Kind == fsm.Switchover && op.Force)
}

// needsHostConsent reports whether a member may not be elected because it would give wrong results. Before a primary
// has recorded its needs, a fault that all members have may be older than the cluster, and so needs no consent.
func (f GroupFacts) needsHostConsent(n fsm.Node) bool {
	isBetter := func(other fsm.Node) bool {
		if r := f.recruitOf(other.ID); r != nil {
			other = f.nodeOf(*r)
		}
		return other.Postgres != "" && MayHaveCommits(other.Report) && !WouldMissort(f.State, other)
	}
	return WouldMissort(f.State, n) && !f.hasHostConsent(n.ID) &&
		(len(f.Group.Host.Needs) > 0 || slices.ContainsFunc(f.Members, isBetter))
}

// explainUnfitCandidate says why the candidate of a switchover or restart may not be elected. Its answer can reveal a
// fault that was unknown when the operation was checked. The result is zero if there is no such fault.
func (f GroupFacts) explainUnfitCandidate() fsm.Reason {
	op, r := f.Group.Op, f.recruitOf(f.opCandidate())
	if r == nil || f.hasHostConsent(r.Node) {
		return fsm.Reason{}
	}
	n := f.nodeOf(*r)
	if f.needsHostConsent(n) || op.Kind == fsm.Switchover && !op.ReplacesFailingPrimary() {
		return HostObstacle(f.State, n)
	}
	return fsm.Reason{}
}

// planWALCopy returns the copy of WAL that lets a member win instead of one with more WAL, or nil. That other member
// is less fit, or is tagged nofailover and keeps all others from winning. After a failed copy, any other winner is
// accepted, and other members try before that copy is repeated.
func (f GroupFacts) planWALCopy() *CopyWAL {
	requested, winner := f.opCandidate(), f.chooseWinner()
	if f.trustedNode() != "" || f.isFailoverOff() || requested != "" && winner != nil {
		return nil
	}
	var retry *CopyWAL
	mayCopy := f.State.Cluster.ActiveProtocol >= fsm.HostNeedsProtocol // Older nodes do not know the call.
	for _, to := range f.Ranked {
		isWorseAndAhead := func(r Recruit) bool {
			n := f.nodeOf(r)
			blocksElection := mayCopy && winner == nil && f.State.EffectiveTags(n).NoFailover && !f.State.IsPassive(n)
			return compareWAL(r, to) > 0 && (blocksElection || fitnessOf(f.State, n) > fitnessOf(f.State, f.nodeOf(to)))
		}
		from, caughtUp := slices.MaxFunc(f.QuorumRecruits, compareWAL), to
		caughtUp.LSN = from.LSN
		switch {
		case requested != "" && to.Node != requested:
		case !slices.ContainsFunc(f.QuorumRecruits, isWorseAndAhead):
		case to.Timeline != from.Timeline || to.Lineage != from.Lineage:
		case f.CopyFailures[to.Node] != "" && (winner != nil || requested != ""):
		case f.CopyFailures[to.Node] != "":
			retry = cmp.Or(retry, &CopyWAL{From: from, To: to})
		case winner == nil || f.compareCandidates(caughtUp, *winner) <= 0:
			return &CopyWAL{From: from, To: to}
		}
	}
	return retry
}

// findMemberAwaitingConsent returns a member that has every commit, and would give wrong results as primary, or nil.
func (f GroupFacts) findMemberAwaitingConsent() *Recruit {
	for _, r := range f.QuorumRecruits {
		if f.needsHostConsent(f.nodeOf(r)) && f.hasAllCommits(r) {
			return &r
		}
	}
	return nil
}

var abortUnfitCandidateRule = ClusterRule{
	ID: "C315", Name: "the host of the requested candidate cannot serve the data",
	Why:  "the operator has not accepted that, so the election chooses freely",
	When: func(f GroupFacts) bool { return !f.explainUnfitCandidate().IsZero() },
	Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
		return f.dropOperation(f.Group.Op, f.explainUnfitCandidate())
	},
	Class: ClassElectionDelayed,
}

var copyWALRule = ClusterRule{
	ID: "C324", Name: "copy WAL to a better candidate",
	Why:  "the member with the most WAL is tagged nofailover, or its host cannot serve the data",
	When: func(f GroupFacts) bool { return f.planWALCopy() != nil },
	Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
		plan := *f.planWALCopy()
		why := becausef("copying the WAL from %s to %s from %s to %s, which is the better candidate", plan.To.LSN,
			plan.From.LSN, f.State.Name(plan.From.Node), f.State.Name(plan.To.Node))
		if failure := f.CopyFailures[plan.To.Node]; failure != "" {
			why = becausef("%s; the last attempt failed: %s%s", why, failure,
				f.hostConsentHint().Or(f.manualFailoverHint()))
		}
		return plan, why
	},
	Class: ClassElectionDelayed,
}

var awaitHostConsentRule = ClusterRule{
	ID: "C338", Name: "only a member that sorts text differently has every commit",
	Why:  "it would give wrong results, so only an operator may promote it",
	When: func(f GroupFacts) bool { return f.chooseWinner() == nil && f.findMemberAwaitingConsent() != nil },
	Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
		return RecruitAll{}, becausef("no member can become primary without giving wrong results%s%s",
			f.listRefusals(), f.hostConsentHint())
	},
	Class: ClassNoCandidate,
}

// hostConsentHint returns the command that promotes a member although it would give wrong results, or the zero Reason.
func (f GroupFacts) hostConsentHint() fsm.Reason {
	r := f.findMemberAwaitingConsent()
	if r == nil {
		return fsm.Reason{}
	}
	return becausef("; start another member, or accept wrong results until the indexes are rebuilt with 'matriarch "+
		"failover%s --candidate %s'", f.groupLabel().Flag(), f.State.Name(r.Node))
}
