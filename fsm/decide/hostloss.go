package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

// HostLossView holds all inputs of the prediction of what happens to a group if one host fails.
type HostLossView struct {
	GroupView // Its SinceKeepalive must cover the voters. Its fields about elections and probes are not used.
	Voters    []fsm.NodeID
	Lags      map[fsm.NodeID]int64 // Lags has the bytes of WAL that each standby has not flushed.
	Lost      fsm.NodeID
}

// HostLoss predicts what happens to a group if one host fails now, and does not return.
type HostLoss struct {
	// Primaries lists the members of which one would be the primary afterwards, the preferred one first. It has several
	// if the choice depends on which standby receives the last WAL. It is empty if the group would have no primary.
	Primaries []fsm.NodeID
	// Obstacle says why the group would accept no writes. It is zero if writes would continue or resume.
	Obstacle fsm.Reason
	// WaitsForLease means that a new primary would be elected only after the lease has expired.
	WaitsForLease bool
	// LosesMajority means that the obstacle is the loss of the Raft majority.
	LosesMajority bool
	// IsUncertain means that the obstacle arises only if a certain standby receives the last WAL.
	IsUncertain bool
}

// PredictHostLoss applies the rules of Raft, of elections and of synchronous sets to the nodes that would remain.
func PredictHostLoss(v HostLossView) HostLoss {
	g := v.Group
	v.SinceKeepalive = v.listSurvivors()
	f := groupFacts(v.GroupView)
	shortfall := v.explainLostMajority()
	var loss HostLoss
	switch {
	case !shortfall.IsZero() && !f.needsNoMajority():
		return HostLoss{Obstacle: shortfall, LosesMajority: true}
	case !g.IsOpen() || g.Lease.Revoked || v.Lost != g.Lease.Holder && !f.isAlive(g.Lease.Holder):
		return HostLoss{Obstacle: becausef("%s has no working primary now", f.groupLabel())}
	case v.Lost != g.Lease.Holder:
		loss.Primaries = []fsm.NodeID{g.Lease.Holder}
	case g.Maintenance != nil:
		return HostLoss{Obstacle: becausef("maintenance mode is on")}
	case g.AutoFailoverOff:
		return HostLoss{Obstacle: becausef("automatic failover is off")}
	default:
		loss = f.predictElections(v.Lags)
	}
	for _, primary := range loss.Primaries {
		if why := f.explainBlockedCommits(primary, v.Lags); !why.IsZero() {
			loss.Obstacle, loss.IsUncertain = why, false
		}
	}
	return loss
}

// listSurvivors returns the time since the last keepalive of each member and voter, except the lost one.
func (v HostLossView) listSurvivors() map[fsm.NodeID]time.Duration {
	survivors := map[fsm.NodeID]time.Duration{}
	for _, id := range slices.Concat(v.State.MemberIDs(v.Group.ID), v.Voters) {
		if ago, isSeen := v.SinceKeepalive[id]; isSeen && id != v.Lost {
			survivors[id] = ago
		}
	}
	return survivors
}

// explainLostMajority says why the live voters are no Raft majority. The result is zero if they are one.
func (v HostLossView) explainLostMajority() fsm.Reason {
	working := 0
	for _, id := range v.Voters {
		ago, isSeen := v.SinceKeepalive[id]
		if isSeen && ago < AliveWithin && !v.State.Nodes[id].Report.Conditions.Has(fsm.RaftLogFaults...) {
			working++
		}
	}
	if 2*working > len(v.Voters) {
		return fsm.Reason{}
	}
	return becausef("there would be no Raft majority, with %d of %s left", working,
		fsm.FormatCount(len(v.Voters), "voter"))
}

// needsNoMajority reports whether the group's lease does not depend on a Raft majority.
func (f GroupFacts) needsNoMajority() bool {
	isMissing := func(n fsm.Node) bool { return !f.isAlive(n.ID) }
	return f.Group.Maintenance != nil ||
		f.Group.Failsafe && f.Group.Eligible != nil && !slices.ContainsFunc(f.Members, isMissing)
}

// explainBlockedCommits says why the commits of a primary would wait for a standby that is missing, unhealthy or far
// behind. The result is zero if they would not.
func (f GroupFacts) explainBlockedCommits(primary fsm.NodeID, lags map[fsm.NodeID]int64) fsm.Reason {
	isSamePrimary, set := primary == f.Group.Lease.Holder, f.Group.Sync.Target()
	usable, awaited := 0, 0
	var obstacles fsm.Reason
	for _, id := range f.State.SyncCandidates(f.Group.ID, primary) {
		n := f.State.Nodes[id]
		if !f.isAlive(id) || !n.Report.StreamsIn(f.Group.Epoch) || n.Report.Delay != "" && !isSamePrimary {
			continue
		}
		if isSamePrimary && set.Has(id) { // A standby stays in the set while it makes progress, however slowly.
			awaited++
		}
		switch {
		case n.Report.IsUnhealthy():
			obstacles = becausef("%s; %s is unhealthy", obstacles, n.Name)
		case lags[id]-lags[primary] > maxJoinLag(f.Group):
			obstacles = becausef("%s; %s is still catching up", obstacles, n.Name)
		default:
			usable++
		}
	}
	if required := max(f.State.MinStandbys(f.Group, primary), min(set.K, awaited)); usable < required {
		return becausef("commits need %s, and %d would be left%s", fsm.FormatCount(required, "standby"), usable,
			obstacles)
	}
	return fsm.Reason{}
}

// predictElections runs the election that would follow the loss of the primary. Any standby that keeps up may happen to
// receive the most WAL, so the election is repeated with each of them ahead.
func (f GroupFacts) predictElections(lags map[fsm.NodeID]int64) HostLoss {
	loss := HostLoss{WaitsForLease: !f.earlyFailoverObstacle().IsZero()}
	v := f.GroupView
	v.Group.Lease, v.Group.Op = fsm.Lease{}, nil
	for _, n := range f.Members {
		v.LastReportedLSN = max(v.LastReportedLSN, n.Report.Replay, n.Report.Receive, n.Report.Flushed.LSN)
	}
	v.Recruits, v.Refusals = f.predictAnswers(v.LastReportedLSN, lags)
	preferred, obstacle := groupFacts(v).predictWinner()
	if preferred == "" {
		return HostLoss{Obstacle: obstacle}
	}
	loss.Primaries = []fsm.NodeID{preferred}
	for i, r := range v.Recruits {
		n := f.State.Nodes[r.Node]
		if !n.Report.StreamsIn(v.Group.Epoch) || lags[n.ID] > f.State.Cluster.Settings.MaximumLag {
			continue
		}
		ahead := v
		ahead.Recruits = slices.Clone(v.Recruits)
		ahead.Recruits[i].LSN = v.LastReportedLSN + 1
		switch winner, _ := groupFacts(ahead).predictWinner(); {
		case winner == "":
			loss.Obstacle = becausef("%s may be the only standby with the last commit, and cannot be promoted", n.Name)
			loss.IsUncertain = true
		case !slices.Contains(loss.Primaries, winner):
			loss.Primaries = append(loss.Primaries, winner)
		}
	}
	return loss
}

// predictAnswers derives from the live members' reports how they would answer in an election, or why they would not.
// The primary's WAL ends at the given LSN.
func (f GroupFacts) predictAnswers(end fsm.LSN, lags map[fsm.NodeID]int64) ([]Recruit, map[fsm.NodeID]string) {
	var answers []Recruit
	refusals := map[fsm.NodeID]string{}
	for _, id := range f.liveStandbys() {
		r := f.State.Nodes[id].Report
		answer := Recruit{
			Node: id, Timeline: r.Flushed.Timeline, Lineage: r.Flushed.Epoch, LSN: r.Flushed.LSN,
			PromotionObstacle: r.Conditions.Find(fsm.CannotPromote),
		}
		if r.StreamsIn(f.Group.Epoch) {
			current := f.Group.LastPromotion()
			answer.Timeline, answer.Lineage = current.Timeline, current.Epoch
			answer.LSN = max(answer.LSN, end-min(fsm.LSN(lags[id]), end))
		}
		switch {
		case r.IsUnhealthy():
			refusals[id] = "it is unhealthy: " + r.Fault().String()
		case r.Role != fsm.RoleStandby:
			refusals[id] = "it does not run as a standby"
		default:
			answers = append(answers, answer)
		}
	}
	return answers, refusals
}

// predictWinner returns the member that an election with these answers would end with, or else the reason why it would
// keep waiting.
func (f GroupFacts) predictWinner() (fsm.NodeID, fsm.Reason) {
	switch {
	case len(f.Members) < 2:
		return "", becausef("%s has no standby", f.groupLabel())
	case !f.HasQuorum:
		return "", becausef("%s%s", f.Shortfall, f.listRefusals())
	case f.planWALCopy() != nil:
		return f.planWALCopy().To.Node, fsm.Reason{}
	case f.chooseWinner() == nil:
		return "", becausef("no standby that may be promoted is sure to have every commit%s", f.listRefusals())
	}
	return f.chooseWinner().Node, fsm.Reason{}
}
