package decide

import (
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
)

// MaxPlannedLag is how many bytes a candidate may be behind when clients are paused for it.
const MaxPlannedLag = 16 << 20

// Describer is wording.Describe. The functions that refuse a command use it to quote a reason in their error.
type Describer func(fsm.Describable) string

// TakeoverObstacle says why a member cannot be the candidate of a switchover. It is zero if the member can.
func TakeoverObstacle(s *fsm.State, g fsm.Group, n fsm.Node, heard map[fsm.NodeID]time.Duration) fsm.Reason {
	ago, known := heard[n.ID]
	switch {
	case n.ID == g.Lease.Holder:
		return because("already_primary")
	case n.Postgres == "":
		return because("no_postgres")
	case n.Tags.ForbidPromotion():
		return because("tagged_nofailover")
	case !g.MayHoldLease(n.ID):
		return because("not_made_eligible")
	case n.Report.Conditions.Has(fsm.CannotPromote):
		if obstacle := n.Report.Conditions.Find(fsm.CannotPromote); obstacle != fsm.CannotPromote.With() {
			return obstacle.AsReason()
		}
		return because("not_promotable")
	case n.Report.IsUnhealthy():
		return because("candidate_unhealthy", n.Report.Fault())
	case !known:
		return because("agent_silent")
	case ago >= AliveWithin:
		return because("agent_silent_for", round(ago))
	case n.Report.Delay != "":
		return because("candidate_delayed", n.Report.Delay)
	case n.Tags.NoStream:
		return because("tagged_nostream")
	case n.Report.Cascades || n.Report.Via != "":
		return because("tagged_replicatefrom")
	case !n.Report.StreamsIn(g.Epoch):
		return because("candidate_not_streaming", s.Name(g.Lease.Holder),
			fsm.Quote(string(n.Report.State)).Or(because("nothing_reported")))
	case g.Mode != fsm.Off && !g.Sync.Target().Has(n.ID):
		return because("not_synchronous")
	case g.IsStrict() && countSyncCandidates(s, g, n.ID, heard) < g.RequiredStandbys():
		return because("strict_would_wait", g.RequiredStandbys(), countSyncCandidates(s, g, n.ID, heard))
	}
	return fsm.Reason{}
}

// MissesSlotCopies reports whether permanent slots would be lost if a standby became primary now.
func MissesSlotCopies(n fsm.Node) bool { return n.Report.Conditions.Has(fsm.SlotCopiesMissing) }

// countSyncCandidates counts the members that could confirm a candidate's commits at once: the streaming standbys and
// the present primary.
func countSyncCandidates(s *fsm.State, g fsm.Group, candidate fsm.NodeID,
	heard map[fsm.NodeID]time.Duration,
) (count int) {
	for _, n := range s.Members(g.ID) {
		if n.ID == candidate || n.Tags.NoSync {
			continue
		}
		ago, known := heard[n.ID]
		if n.ID == g.Lease.Holder || known && ago < AliveWithin && n.Report.StreamsIn(g.Epoch) {
			count++
		}
	}
	return count
}

// ChooseCandidate returns the requested member if it can take over, or else the best member that can. The error gives
// the obstacle of each member.
func ChooseCandidate(
	s *fsm.State, g fsm.Group, to fsm.NodeID, heard map[fsm.NodeID]time.Duration, describe Describer,
) (fsm.NodeID, error) {
	return chooseEligible(s, g, to, describe, func(n fsm.Node) fsm.Reason { return TakeoverObstacle(s, g, n, heard) })
}

// ChooseSwitchoverCandidate is like ChooseCandidate, but also refuses a read-only standby. A failover may have no
// alternative to such a standby.
func ChooseSwitchoverCandidate(
	s *fsm.State, g fsm.Group, to fsm.NodeID, heard map[fsm.NodeID]time.Duration, describe Describer,
) (fsm.NodeID, error) {
	return chooseEligible(s, g, to, describe, func(n fsm.Node) fsm.Reason {
		why := TakeoverObstacle(s, g, n, heard)
		if why.IsZero() && n.Report.IsReadOnlyLocally() {
			return fsm.ReasonCandidateReadOnly.With()
		}
		return why
	})
}

func chooseEligible(
	s *fsm.State, g fsm.Group, to fsm.NodeID, describe Describer, unfit func(fsm.Node) fsm.Reason,
) (fsm.NodeID, error) {
	var fit []fsm.Node
	var against []any
	for _, n := range s.Members(g.ID) {
		if n.ID == g.Lease.Holder && to != n.ID || to != "" && n.ID != to {
			continue
		}
		if why := unfit(n); !why.IsZero() {
			against = append(against, fsm.ReasonAbout.With(n.Name, why))
			continue
		}
		fit = append(fit, n)
	}
	if len(fit) == 0 {
		if len(against) == 0 {
			return "", fmt.Errorf("group %d has no standby", g.ID)
		}
		return "", errors.New(describe(fsm.ReasonList.With(against...)))
	}
	return bestCandidate(s, g, fit).ID, nil
}
