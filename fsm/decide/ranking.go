package decide

import (
	"cmp"
	"slices"

	"matriarch/fsm"
)

// Every order in which one member is preferred to another stands in this file.

// RankCandidates returns the recruits that may become primary. Best first:
//
//  1. the newest timeline, by the epoch that made it: the numbers of dead branches may be higher;
//  2. the greatest position, as all others can follow it without a rewind;
//  3. a member that has not just failed to promote, then one that is not read-only, then one that is not delayed;
//  4. the operator's preference, see compareFailoverPreference;
//  5. a member of the synchronous set;
//  6. the name.
func RankCandidates(s *fsm.State, g fsm.Group, recruits []Recruit) []Recruit {
	var out []Recruit
	for _, r := range recruits {
		n, ok := s.Nodes[r.Node]
		if !ok || r.PromotionObstacle.Code != "" || !g.MayHoldLease(r.Node) || n.Tags.ForbidPromotion() {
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
			compareEpoch(b.Lineage, a.Lineage),
			cmp.Compare(b.LSN, a.LSN),
			compareBool(a.Node != unpromotedHolder(g), b.Node != unpromotedHolder(g)),
			compareBool(!na.Report.IsReadOnlyLocally(), !nb.Report.IsReadOnlyLocally()),
			compareBool(na.Report.Delay == "", nb.Report.Delay == ""),
			compareFailoverPreference(s, g, na, nb),
			compareBool(target.Has(a.Node), target.Has(b.Node)),
			cmp.Compare(na.Name, nb.Name),
		)
	})
	return out
}

// candidatesByClass puts the candidates of an election into classes, best first, and keeps their order within each:
//
//  1. healthy members;
//  2. members that have settings on trial;
//  3. members whose replay is held up, by a delay for instance, and those that lack permanent slots;
//  4. members whose own settings make sessions read-only: they take no writes until an operator acts;
//  5. members that are or lately were unhealthy;
//  6. the member that has just failed to promote.
//
// An asynchronous group has one class: there the position decides how much is lost.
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

// bestCandidate chooses the new primary of a planned change. All of fit are healthy, stream and, in a synchronous
// group, confirm commits, and the old primary waits until the new one has everything. So the position comes late:
//
//  1. one that is not read-only, then one that has copies of all permanent slots;
//  2. one that has no settings on trial;
//  3. the operator's preference, see compareFailoverPreference;
//  4. the greatest position;
//  5. the name.
func bestCandidate(s *fsm.State, g fsm.Group, fit []fsm.Node) fsm.Node {
	return slices.MinFunc(fit, func(a, b fsm.Node) int {
		return cmp.Or(
			compareBool(!a.Report.IsReadOnlyLocally(), !b.Report.IsReadOnlyLocally()),
			compareBool(!MissesSlotCopies(a), !MissesSlotCopies(b)), compareBool(!s.HasTrial(a.ID), !s.HasTrial(b.ID)),
			compareFailoverPreference(s, g, a, b),
			cmp.Compare(b.Report.Receive, a.Report.Receive), cmp.Compare(a.Name, b.Name),
		)
	})
}

// compareFailoverPreference compares by what operators say of members:
//
//  1. the tag failover_priority, the highest first;
//  2. the setting failover_zone_preference.
func compareFailoverPreference(s *fsm.State, g fsm.Group, a, b fsm.Node) int {
	return cmp.Or(cmp.Compare(b.Tags.FailoverPriority, a.Tags.FailoverPriority), compareZone(s, g, a, b))
}

// compareZone prefers a node of the last holder's zone, or of another, as the settings say.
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

// The values of failover_zone_preference; without one zones do not matter.
const (
	ZoneSame  = "same"
	ZoneOther = "other"
)

// SyncOrder is the order in which a group of mode on prefers its standbys as confirmers; nil in other modes:
//
//  1. the tag sync_priority, the highest first;
//  2. the name.
func SyncOrder(s *fsm.State, g fsm.Group, ids []fsm.NodeID) []fsm.NodeID {
	if g.Mode != fsm.On {
		return nil
	}
	out := slices.Clone(ids)
	slices.SortFunc(out, func(a, b fsm.NodeID) int {
		return cmp.Or(cmp.Compare(s.Nodes[b].Tags.SyncPriority, s.Nodes[a].Tags.SyncPriority),
			cmp.Compare(s.Name(a), s.Name(b)), cmp.Compare(a, b))
	})
	return out
}

func compareEpoch(a, b fsm.Epoch) int {
	return cmp.Or(cmp.Compare(a.Inc, b.Inc), cmp.Compare(a.N, b.N))
}

func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
