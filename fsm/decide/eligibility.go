package decide

import (
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// maxPreferredBacklog is the most WAL, in bytes, that a candidate may have left to replay, and still be preferred.
const maxPreferredBacklog = 16 << 20

// SwitchoverObstacle says why a member cannot be the candidate of a switchover. The result is zero if nothing prevents
// it. The map sinceKeepalive has the time since each node's last keepalive.
func SwitchoverObstacle(s *fsm.State, g fsm.Group, n fsm.Node, sinceKeepalive map[fsm.NodeID]time.Duration) fsm.Reason {
	ago, known := sinceKeepalive[n.ID]
	switch configured := findPromotionObstacle(s, n); {
	case n.ID == g.Lease.Holder:
		return becausef("it is already the primary")
	case !configured.IsZero():
		return configured
	case !g.MayHoldLease(n.ID):
		return becausef("in failsafe mode only members that the primary knows can be promoted, and the primary has " +
			"not yet recorded it as eligible")
	case n.Report.Conditions.Has(fsm.CannotPromote):
		obstacle := n.Report.Conditions.Find(fsm.CannotPromote)
		if obstacle != fsm.CannotPromote.With("", false, false) {
			return obstacle.AsReason()
		}
		return becausef("it cannot be promoted")
	case n.Report.IsUnhealthy():
		return becausef("it is unhealthy: %s", n.Report.Fault())
	case !known:
		return becausef("its agent is not responding")
	case ago >= AliveWithin:
		return becausef("its agent has not responded for %s", formatRounded(ago))
	case !n.Report.StreamsIn(g.Epoch):
		if n.Report.Conditions.Has(fsm.DataDamaged) || n.Report.RuleClass == ClassDamagedData {
			return becausef("its data directory is damaged; clone it again with 'matriarch reinit %s'", n.Name)
		}
		state := fsm.Quote(n.Report.State.Phrase())
		if n.Report.State == "" {
			state = becausef("none")
		}
		return becausef("it is not streaming from %s (last reported state: %s)", s.Name(g.Lease.Holder), state)
	case g.Mode != fsm.Off && !g.Sync.Target().Has(n.ID):
		return becausef("it is not a synchronous standby, so it may be missing commits")
	case countSyncCandidates(s, g, n.ID, sinceKeepalive) < s.MinStandbys(g, n.ID):
		return becausef("commits would block afterwards: strict synchronous replication requires %s, but %d would be "+
			"available", fsm.FormatCount(s.MinStandbys(g, n.ID), "standby"), countSyncCandidates(s, g, n.ID,
			sinceKeepalive))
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
		return becausef("it does not run PostgreSQL")
	case s.IsPassive(n):
		return becausef("it is at site %s", n.Site.String())
	case tags.NoFailover:
		return becausef("it is tagged nofailover")
	case n.Report.Delay != "":
		return becausef("its replay is delayed by %s; set its recovery_min_apply_delay to 0 first", n.Report.Delay)
	case tags.NoStream:
		return becausef("it receives WAL only from the archive; remove its nostream tag first")
	case n.Report.Cascades || n.Report.Via != "":
		return becausef("it streams from another standby; remove its replicatefrom tag first")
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
	s *fsm.State, g fsm.Group, requested fsm.NodeID, sinceKeepalive map[fsm.NodeID]time.Duration,
) (fsm.NodeID, error) {
	return chooseEligible(s, g, requested, func(n fsm.Node) fsm.Reason {
		return SwitchoverObstacle(s, g, n, sinceKeepalive)
	})
}

// ChooseSwitchoverCandidate returns the next primary for a switchover: the requested member, or the best eligible
// standby if no member is requested. It rejects a standby whose own configuration makes sessions read-only, or that
// could not restart. Only a failover, or a switchover away from a failing primary, accepts such a standby, because
// there may be no alternative.
func ChooseSwitchoverCandidate(
	s *fsm.State, g fsm.Group, requested fsm.NodeID, sinceKeepalive map[fsm.NodeID]time.Duration,
) (fsm.NodeID, error) {
	return chooseEligible(s, g, requested, func(n fsm.Node) fsm.Reason {
		switch why := SwitchoverObstacle(s, g, n, sinceKeepalive); {
		case !why.IsZero():
			return why
		case n.Report.IsReadOnlyLocally():
			return fsm.ReasonCandidateReadOnly.With()
		case n.Report.Conditions.Has(fsm.DataDamaged):
			return becausef("it could not restart: %s; clone it again with 'matriarch reinit %s', or promote it with "+
				"'matriarch failover'", n.Report.Conditions.Find(fsm.DataDamaged), n.Name)
		case n.Report.CannotRestart():
			return becausef("it could not restart: %s; correct that, or promote it with 'matriarch failover'",
				n.Report.Conditions.Find(fsm.StartBlockers...))
		}
		return fsm.Reason{}
	})
}

// CheckCandidateHost returns an error if the switchover op must not promote the candidate, because its host would serve
// the data worse than the primary's. A forced switchover and one from an unhealthy primary accept every host. A node
// that is stopping refuses only a host that would give wrong results, because a failover would accept the others.
func CheckCandidateHost(s *fsm.State, op fsm.Operation, candidate fsm.NodeID) error {
	n := s.Nodes[candidate]
	why, isNodeStop := HostObstacle(s, n), op.By.Kind == fsm.AuthorNodeStop
	switch {
	case isNodeStop && WouldMissort(s, n):
		return errors.New(why.String())
	case why.IsZero() || isNodeStop || op.Force || op.FromUnhealthy:
		return nil
	}
	return message.Errorf("%s;\nHINT: accept that with 'matriarch switchover%s --force'", why, s.Label(n.Group).Flag())
}

// chooseEligible returns the best standby that has no obstacle to becoming primary, according to the function
// obstacleOf. If a member is requested, only that member is considered. If no member qualifies, the error lists each
// member's obstacle.
func chooseEligible(
	s *fsm.State, g fsm.Group, requested fsm.NodeID, obstacleOf func(fsm.Node) fsm.Reason,
) (fsm.NodeID, error) {
	var eligible []fsm.Node
	var obstacles []fsm.Reason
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
			return "", fmt.Errorf("%s has no standby", s.Label(g.ID))
		}
		return "", errors.New(fsm.JoinReasons(obstacles...).String())
	}
	return GroupView{State: s, Group: g}.bestCandidate(eligible).ID, nil
}
