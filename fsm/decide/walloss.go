package decide

import (
	"slices"

	"matriarch/fsm"
)

// describeLoss explains why a member may be missing commits that it once confirmed. The result is zero if there is no
// sign of a loss. An answer with such a loss proves nothing (decision 80).
func (r Recruit) describeLoss(s *fsm.State, g fsm.Group) fsm.Reason {
	reported := s.Nodes[r.Node].Report.Flushed
	if fork := g.UpToLastPromotion().ForkPoint(reported.Timeline); fork != 0 {
		reported.LSN = min(reported.LSN, fork) // WAL after the fork point holds no acknowledged commit.
	}
	isBehindReport := r.Lineage.Less(reported.Epoch) ||
		r.Lineage == reported.Epoch && !r.Extent.Reaches(r.LSN, reported.LSN)
	switch {
	case r.IsOlderCopy:
		return fsm.ReasonOlderCopy.With()
	case !r.Extent.Reaches(r.LSN, r.Extent.Expected):
		return fsm.ReasonWALDamaged.With(r.LSN, r.Extent.Expected)
	case isRecordedLineage(g, r.Timeline, r.Lineage) && isBehindReport:
		return fsm.ReasonWALBehindReport.With(r.LSN, r.Timeline, reported.LSN, reported.Timeline)
	}
	return fsm.Reason{}
}

// HasLostWAL reports whether a member may be missing commits that it once confirmed.
func (r Recruit) HasLostWAL(s *fsm.State, g fsm.Group) bool { return !r.describeLoss(s, g).IsZero() }

// checkQuorum is Sufficient for the given witnesses of this election.
//
// A winner may discover the damage to its WAL only during replay, and then releases the lease without a promotion.
// That holder accepted no writes, so the previous holder counts as the last primary.
func (f GroupFacts) checkQuorum(witnesses []fsm.NodeID, atEnd bool) (bool, fsm.Reason) {
	g := f.Group
	for i := len(g.Grants) - 1; i > 0 && g.Grants[i].Timeline == 0; i-- {
		isDamagedHolder := func(r Recruit) bool { return r.Node == g.Grants[i].Holder && r.HasLostWAL(f.State, g) }
		if !slices.ContainsFunc(f.Recruits, isDamagedHolder) {
			break
		}
		g.LastHolder = g.Grants[i-1].Holder
	}
	return CheckElectionQuorum(f.State, g, f.State.MemberIDs(g.ID), witnesses, atEnd)
}
