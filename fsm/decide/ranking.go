package decide

import (
	"cmp"
	"slices"

	"matriarch/fsm"
)

// This file contains the rankings of members for promotion and for synchronous replication.

// RankCandidates returns the members that have answered in an election and may become primary, best first. It prefers:
//
//  1. the newest timeline, by the epoch that created it, because an abandoned timeline may have a higher number;
//  2. the highest LSN, because all other members can then follow without a rewind;
//  3. a member that has not just failed to promote, then a member that is not read-only, then a member that could
//     restart, then a member without a replay delay;
//  4. the operator's preference, by failover_priority and failover_zone_preference;
//  5. a synchronous standby;
//  6. the first name in alphabetical order.
func RankCandidates(s *fsm.State, g fsm.Group, recruits []Recruit) []Recruit {
	var out []Recruit
	for _, r := range recruits {
		n, ok := s.Nodes[r.Node]
		if !ok || r.PromotionObstacle.Code != "" || !g.MayHoldLease(r.Node) || s.EffectiveTags(n).NoFailover {
			continue
		}
		if !r.countsForQuorum(s, g) || isOnOldTimeline(s, g, r) {
			continue
		}
		out = append(out, r)
	}
	target := g.Sync.Target()
	slices.SortFunc(out, func(a, b Recruit) int {
		na, nb := s.Nodes[a.Node], s.Nodes[b.Node]
		return cmp.Or(
			compareWAL(b, a),
			compareBool(a.Node != unpromotedHolder(g), b.Node != unpromotedHolder(g)),
			compareBool(!na.Report.IsReadOnlyLocally(), !nb.Report.IsReadOnlyLocally()),
			compareBool(!na.Report.CannotRestart(), !nb.Report.CannotRestart()),
			compareBool(na.Report.Delay == "", nb.Report.Delay == ""),
			compareFailoverPreference(s, g, na, nb),
			compareBool(target.Has(a.Node), target.Has(b.Node)),
			cmp.Compare(na.Name, nb.Name),
		)
	})
	return out
}

// candidatesByClass returns the ranked candidates of an election, stably sorted into these classes, best first:
//
//  1. healthy members;
//  2. members that are testing trial parameters;
//  3. members whose replay is blocked or delayed, and members that are missing permanent slots;
//  4. members whose own configuration makes sessions read-only, which accept no writes until an operator acts;
//  5. members that are unhealthy, or recently were;
//  6. the member that has just failed to promote.
//
// An asynchronous group keeps the ranking unchanged, because there the WAL position decides how much data is lost.
func (f GroupFacts) candidatesByClass() []Recruit {
	if f.Group.Mode == fsm.Off {
		return f.Ranked
	}
	class := func(r Recruit) int {
		switch n := f.State.Nodes[r.Node]; {
		case r.Node == unpromotedHolder(f.Group):
			return 6
		case f.isLastResort(r):
			return 5
		case n.Report.IsReadOnlyLocally():
			return 4
		case r.ReplayBlocked || n.Report.Delay != "" || MissesSlotCopies(n):
			return 3
		case f.State.HasTrial(r.Node):
			return 2
		}
		return 1
	}
	out := slices.Clone(f.Ranked)
	slices.SortStableFunc(out, func(a, b Recruit) int { return cmp.Compare(class(a), class(b)) })
	return out
}

// bestCandidate chooses the new primary of a switchover from the eligible standbys, of which there must be at least
// one. The WAL position matters little, because the old primary waits until the new primary has all WAL. It prefers:
//
//  1. a standby that is not read-only, then a standby that could restart, then a standby that has copies of all
//     permanent slots;
//  2. a standby that is not testing trial parameters;
//  3. the operator's preference, by failover_priority and failover_zone_preference;
//  4. the highest received LSN;
//  5. the first name in alphabetical order.
func bestCandidate(s *fsm.State, g fsm.Group, eligible []fsm.Node) fsm.Node {
	return slices.MinFunc(eligible, func(a, b fsm.Node) int {
		return cmp.Or(
			compareBool(!a.Report.IsReadOnlyLocally(), !b.Report.IsReadOnlyLocally()),
			compareBool(!a.Report.CannotRestart(), !b.Report.CannotRestart()),
			compareBool(!MissesSlotCopies(a), !MissesSlotCopies(b)), compareBool(!s.HasTrial(a.ID), !s.HasTrial(b.ID)),
			compareFailoverPreference(s, g, a, b),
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
