package decide

import (
	"cmp"
	"slices"

	"matriarch/fsm"
)

// This file contains the rankings of members for promotion and for synchronous replication.

// mayWin reports whether a member's configuration and host let it win an election. The tag nofailover does not exclude
// the last primary, because electing it again is no failover, and it may be the only member with every acknowledged
// commit.
func (f GroupFacts) mayWin(n fsm.Node) bool {
	wasPrimary := n.ID == f.Group.LastHolder || n.ID == f.Group.LastPromotion().Holder
	return f.Group.MayHoldLease(n.ID) && !f.State.IsPassive(n) && !f.needsHostConsent(n) &&
		(wasPrimary || !f.State.EffectiveTags(n).NoFailover)
}

// rankCandidates returns the members whose WAL counts in an election and that may win it, the preferred one first.
func (f GroupFacts) rankCandidates() []Recruit {
	candidates := slices.DeleteFunc(slices.Clone(f.QuorumRecruits), func(r Recruit) bool {
		_, isMember := f.State.Nodes[r.Node]
		return !isMember || !f.mayWin(f.nodeOf(r)) || r.PromotionObstacle.Code != "" ||
			isOnOldTimeline(f.State, f.Group, r) || f.lagsBehindRefusal(r)
	})
	slices.SortFunc(candidates, f.compareCandidates)
	return candidates
}

// lagsBehindRefusal reports whether a member of an asynchronous group is more than maximum_lag behind one that has
// refused its promotion. That member must then try again, because its refusal does not justify losing more commits.
func (f GroupFacts) lagsBehindRefusal(r Recruit) bool {
	r.LSN += fsm.LSN(f.State.Cluster.Settings.MaximumLag)
	return f.isAsynchronous() && slices.ContainsFunc(f.QuorumRecruits, func(other Recruit) bool {
		return refusedPromotion(f.State.Nodes[other.Node]) && compareWAL(other, r) > 0
	})
}

// compareCandidates returns a negative number if an election prefers a to b. More WAL is an advantage, because the
// other members can then follow without a rewind. In an asynchronous group it comes first, because it saves commits.
func (f GroupFacts) compareCandidates(a, b Recruit) int {
	na, nb := f.nodeOf(a), f.nodeOf(b)
	if f.isAsynchronous() && compareWAL(a, b) != 0 && refusedPromotion(na) == refusedPromotion(nb) {
		return compareWAL(b, a)
	}
	return cmp.Or(
		compareBool(f.isReturningPrimary(a), f.isReturningPrimary(b)),
		slices.CompareFunc(f.listMerits(na, a), f.listMerits(nb, b), compareBool),
		compareWAL(b, a),
		compareBool(!na.Report.CannotRestart(), !nb.Report.CannotRestart()),
		compareFailoverPreference(f.State, f.Group, na, nb),
		cmp.Compare(a.Backlog, b.Backlog),
		compareBool(f.Group.Sync.Target().Has(a.Node), f.Group.Sync.Target().Has(b.Node)),
		cmp.Compare(na.Name, nb.Name),
	)
}

// nodeOf returns the member that has given an answer, with the answer's host fault added to its report.
func (f GroupFacts) nodeOf(r Recruit) fsm.Node {
	n := f.State.Nodes[r.Node]
	n.Report.Conditions = slices.Clip(n.Report.Conditions) // Other readers share the state's array.
	n.Report.Conditions.Add(r.HostFault)
	return n
}

// listMerits returns which of the qualities of a good primary a member has, the most important first. The argument r is
// the member's answer in the election, or zero in a switchover.
func (v GroupView) listMerits(n fsm.Node, r Recruit) []bool {
	host := fitnessOf(v.State, n)
	return []bool{
		!refusedPromotion(n),
		r.Fault == "",
		n.ID != unpromotedHolder(v.Group),
		!n.Report.IsReadOnlyLocally(),
		!v.State.EffectiveTags(n).NoFailover,
		!v.failedSoonAfterElection(n.ID),
		host < hostMissorts,
		host < hostIncomplete,
		n.Report.Delay == "",
		host == hostFit,
		!MissesSlotCopies(n),
		!r.ReplayBlocked && r.Backlog <= maxPreferredBacklog,
		!v.wasRecentlyUnhealthy(n.ID),
		!v.State.HasTrial(n.ID),
	}
}

// refusedPromotion reports whether a member's watchdog, hook or replay has recently prevented its promotion.
func refusedPromotion(n fsm.Node) bool { return n.Report.Conditions.Has(fsm.CannotPromote) }

// wasRecentlyUnhealthy reports whether a member's fault began or ended within unhealthy_cooldown, or whether the
// member has just been cut off as primary.
func (v GroupView) wasRecentlyUnhealthy(id fsm.NodeID) bool {
	ago, known := v.SinceUnhealthy[id]
	return known && ago < v.State.Cluster.Settings.UnhealthyCooldown || v.wasCutOff(id)
}

// failedSoonAfterElection reports whether a member has lost the lease that a recent failover gave it. Such a member
// usually has the most WAL, so it would otherwise win every election of its own crash loop.
func (v GroupView) failedSoonAfterElection(id fsm.NodeID) bool {
	return id == v.Group.LastHolder && v.SinceFailover > 0 && v.SinceFailover < fsm.StablePeriod
}

// isLastResort reports whether a candidate is so undesirable that an election should wait for other members' answers.
func (f GroupFacts) isLastResort(r Recruit) bool {
	n := f.nodeOf(r)
	return r.Fault != "" || refusedPromotion(n) || f.State.EffectiveTags(n).NoFailover ||
		!HostObstacle(f.State, n).IsZero() || r.Node == f.Group.LastHolder && f.wasRecentlyUnhealthy(r.Node)
}

// isReturningPrimary reports whether a candidate is the last primary, for whose restart the election has waited. After
// a reboot, the other members may not have reported yet what speaks against them, such as missing copies of slots.
func (f GroupFacts) isReturningPrimary(r Recruit) bool {
	isAwaited := f.awaitsCrashedPrimary() || f.lastPrimaryIsRestarting() || f.mayBeCopyOfHolder(r.Node)
	return isAwaited && r.Node == f.Group.LastHolder && !f.isLastResort(r)
}

// bestCandidate chooses the new primary of a switchover from the eligible standbys, of which there must be at least
// one. The WAL position matters little, because the old primary waits until the new primary has all WAL.
func (v GroupView) bestCandidate(eligible []fsm.Node) fsm.Node {
	return slices.MinFunc(eligible, func(a, b fsm.Node) int {
		return cmp.Or(
			slices.CompareFunc(v.listMerits(a, Recruit{}), v.listMerits(b, Recruit{}), compareBool),
			compareBool(!a.Report.CannotRestart(), !b.Report.CannotRestart()),
			compareFailoverPreference(v.State, v.Group, a, b),
			cmp.Compare(b.Report.Receive, a.Report.Receive), cmp.Compare(a.Name, b.Name),
		)
	})
}

// compareFailoverPreference orders two candidates by the tag failover_priority, highest first, and then by the setting
// failover_zone_preference. The result is negative if a is preferred.
func compareFailoverPreference(s *fsm.State, g fsm.Group, a, b fsm.Node) int {
	return cmp.Or(cmp.Compare(s.EffectiveTags(b).FailoverPriority, s.EffectiveTags(a).FailoverPriority),
		compareZone(s, g, a, b))
}

// compareZone orders two candidates by the setting failover_zone_preference, which prefers either the last lease
// holder's zone or any other zone. The result is negative if a is preferred.
func compareZone(s *fsm.State, g fsm.Group, a, b fsm.Node) int {
	last, known := s.Nodes[g.LastHolder]
	switch {
	case !known:
	case s.Cluster.Settings.FailoverZone == ZoneSame:
		return compareBool(a.Zone == last.Zone, b.Zone == last.Zone)
	case s.Cluster.Settings.FailoverZone == ZoneOther:
		return compareBool(a.Zone != last.Zone, b.Zone != last.Zone)
	}
	return 0
}

// These are the values of failover_zone_preference. With the value "none", zones are ignored.
const (
	ZoneSame  = "same"
	ZoneOther = "other"
)

// SyncOrder sorts standbys for synchronous_standby_names = 'FIRST k (...)': by the tag sync_priority, highest first,
// and then by name. It returns nil unless the group's replication mode is "on", because only that mode has priorities.
func SyncOrder(s *fsm.State, g fsm.Group, ids []fsm.NodeID) []fsm.NodeID {
	if g.Mode != fsm.On {
		return nil
	}
	out := slices.Clone(ids)
	slices.SortFunc(out, func(a, b fsm.NodeID) int {
		return cmp.Or(cmp.Compare(s.EffectiveTags(s.Nodes[b]).SyncPriority, s.EffectiveTags(s.Nodes[a]).SyncPriority),
			cmp.Compare(s.Name(a), s.Name(b)), cmp.Compare(a, b))
	})
	return out
}

func compareEpoch(a, b fsm.Epoch) int {
	return cmp.Or(cmp.Compare(a.Inc, b.Inc), cmp.Compare(a.N, b.N))
}

// compareBool orders true before false.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
