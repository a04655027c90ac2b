package decide

import (
	"errors"
	"time"

	"matriarch/fsm"
)

// MaxPlannedLag is the most replication lag, in bytes, that a switchover candidate may have when clients are paused.
const MaxPlannedLag = 16 << 20

// Describer formats a reason as a sentence for an error message. Callers pass the function wording.Describe, so that
// this package does not depend on the message texts.
type Describer func(fsm.Describable) string

// SwitchoverObstacle says why a member cannot be the candidate of a switchover. The result is zero if nothing prevents
// it. The map sinceKeepalive has the time since each node's last keepalive.
func SwitchoverObstacle(s *fsm.State, g fsm.Group, n fsm.Node, sinceKeepalive map[fsm.NodeID]time.Duration) fsm.Reason {
	ago, known := sinceKeepalive[n.ID]
	switch configured := findPromotionObstacle(s, n); {
	case n.ID == g.Lease.Holder:
		return because("already_primary")
	case !configured.IsZero():
		return configured
	case !g.MayHoldLease(n.ID):
		return because("not_made_eligible")
	case n.Report.Conditions.Has(fsm.CannotPromote):
		obstacle := n.Report.Conditions.Find(fsm.CannotPromote)
		if obstacle != fsm.CannotPromote.With("", false, false) {
			return obstacle.AsReason()
		}
		return because("not_promotable")
	case n.Report.IsUnhealthy():
		return because("candidate_unhealthy", n.Report.Fault())
	case !known:
		return because("agent_silent")
	case ago >= AliveWithin:
		return because("agent_silent_for", round(ago))
	case !n.Report.StreamsIn(g.Epoch):
		if n.Report.Conditions.Has(fsm.DataDamaged) || n.Report.RuleClass == ClassDamagedData {
			return because("candidate_damaged", n.Name)
		}
		state := n.Report.State.AsReason()
		if n.Report.State == "" {
			state = because("nothing_reported")
		}
		return because("candidate_not_streaming", s.Name(g.Lease.Holder), state)
	case g.Mode != fsm.Off && !g.Sync.Target().Has(n.ID):
		return because("not_synchronous")
	case g.IsStrict() && countSyncCandidates(s, g, n.ID, sinceKeepalive) < g.RequiredStandbys():
		return because("strict_would_wait", g.RequiredStandbys(), countSyncCandidates(s, g, n.ID, sinceKeepalive))
	}
	return fsm.Reason{}
}

// CanBecomeCandidate reports whether a member's configuration lets SwitchoverObstacle accept it, once the member has
// caught up. It suits a plan that restarts the standbys before it switches over.
func CanBecomeCandidate(s *fsm.State, g fsm.Group, n fsm.Node) bool {
	return findPromotionObstacle(s, n).IsZero() && (g.Mode == fsm.Off || !s.EffectiveTags(n).NoSync)
}

// findPromotionObstacle is the part of SwitchoverObstacle that follows from a member's configuration. It omits the tag
// nosync, which a standby also has while it is stopped.
func findPromotionObstacle(s *fsm.State, n fsm.Node) fsm.Reason {
	switch tags := s.EffectiveTags(n); {
	case n.Postgres == "":
		return because("no_postgres")
	case s.IsPassive(n):
		return because("at_other_site", n.Site.String())
	case tags.NoFailover:
		return because("tagged_nofailover")
	case n.Report.Delay != "":
		return because("candidate_delayed", n.Report.Delay)
	case tags.NoStream:
		return because("tagged_nostream")
	case n.Report.Cascades || n.Report.Via != "":
		return because("tagged_replicatefrom")
	}
	return fsm.Reason{}
}

// MissesSlotCopies reports whether a standby is missing a usable copy of a permanent logical slot. Promoting the
// standby now would lose that slot.
func MissesSlotCopies(n fsm.Node) bool { return n.Report.Conditions.Has(fsm.SlotCopiesMissing) }

// countSyncCandidates counts the members that could be synchronous standbys of the candidate right after a switchover:
// the other streaming standbys and the current primary.
func countSyncCandidates(s *fsm.State, g fsm.Group, candidate fsm.NodeID,
	sinceKeepalive map[fsm.NodeID]time.Duration,
) (count int) {
	for _, n := range s.Members(g.ID) {
		if n.ID == candidate || s.EffectiveTags(n).NoSync {
			continue
		}
		ago, known := sinceKeepalive[n.ID]
		if n.ID == g.Lease.Holder || known && ago < AliveWithin && n.Report.StreamsIn(g.Epoch) {
			count++
		}
	}
	return count
}

// ChooseCandidate returns the member that should take over from the current primary: the requested member, or the best
// eligible standby if requested is empty. If the requested member or every standby is ineligible, the error says why.
func ChooseCandidate(
	s *fsm.State, g fsm.Group, requested fsm.NodeID, sinceKeepalive map[fsm.NodeID]time.Duration, describe Describer,
) (fsm.NodeID, error) {
	return chooseEligible(s, g, requested, describe, func(n fsm.Node) fsm.Reason {
		return SwitchoverObstacle(s, g, n, sinceKeepalive)
	})
}

// ChooseSwitchoverCandidate returns the next primary for a switchover: the requested member, or the best eligible
// standby if no member is requested. It rejects a standby whose own configuration makes sessions read-only, or that
// could not restart. Only a failover, or a switchover away from a failing primary, accepts such a standby, because
// there may be no alternative.
func ChooseSwitchoverCandidate(
	s *fsm.State, g fsm.Group, requested fsm.NodeID, sinceKeepalive map[fsm.NodeID]time.Duration, describe Describer,
) (fsm.NodeID, error) {
	return chooseEligible(s, g, requested, describe, func(n fsm.Node) fsm.Reason {
		switch why := SwitchoverObstacle(s, g, n, sinceKeepalive); {
		case !why.IsZero():
			return why
		case n.Report.IsReadOnlyLocally():
			return fsm.ReasonCandidateReadOnly.With()
		case n.Report.Conditions.Has(fsm.DataDamaged):
			return because("running_candidate_damaged", n.Report.Conditions.Find(fsm.DataDamaged), n.Name)
		case n.Report.CannotRestart():
			return because("candidate_cannot_restart", n.Report.Conditions.Find(fsm.StartBlockers...))
		}
		return fsm.Reason{}
	})
}

// chooseEligible returns the best standby that has no obstacle to becoming primary, according to the function
// obstacleOf. If a member is requested, only that member is considered. If no member qualifies, the error lists each
// member's obstacle.
func chooseEligible(
	s *fsm.State, g fsm.Group, requested fsm.NodeID, describe Describer, obstacleOf func(fsm.Node) fsm.Reason,
) (fsm.NodeID, error) {
	var eligible []fsm.Node
	var obstacles []any
	for _, n := range s.Members(g.ID) {
		if n.ID == g.Lease.Holder && requested != n.ID || requested != "" && n.ID != requested {
			continue
		}
		if why := obstacleOf(n); !why.IsZero() {
			obstacles = append(obstacles, fsm.ReasonAbout.With(n.Name, why))
			continue
		}
		eligible = append(eligible, n)
	}
	if len(eligible) == 0 {
		if len(obstacles) == 0 {
			return "", s.Label(g.ID).Errorf("{group} has no standby")
		}
		return "", errors.New(describe(fsm.ReasonList.With(obstacles...)))
	}
	return GroupView{State: s, Group: g}.bestCandidate(eligible).ID, nil
}
