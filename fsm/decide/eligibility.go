package decide

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"matriarch/fsm"
)

// MaxPlannedLag is how many bytes a candidate may be behind when clients are paused for it.
const MaxPlannedLag = 16 << 20

// Describer returns the sentence for a reason or a condition; package view has the sentences. It affects only
// Decision.Reason. If it is nil, that has codes and arguments.
type Describer func(fsm.Describable) string

// Text returns the sentence for a value.
func (describe Describer) Text(value fsm.Describable) string {
	if describe == nil {
		return fmt.Sprint(value)
	}
	return describe(value)
}

// TakeoverObstacle says why a member cannot be the candidate of a switchover, or returns "".
func TakeoverObstacle(s *fsm.State, g fsm.Group, n fsm.Node, heard map[fsm.NodeID]time.Duration,
	describe Describer,
) string {
	ago, known := heard[n.ID]
	switch {
	case n.ID == g.Lease.Holder:
		return "it is the primary already"
	case n.Postgres == "":
		return "it has no PostgreSQL"
	case n.Tags.ForbidPromotion():
		return "it is tagged nofailover"
	case !g.MayHold(n.ID):
		return "the primary has not made it eligible for failover yet"
	case n.Report.Conditions.Has(fsm.CannotPromote):
		return cmp.Or(describe.Text(n.Report.Conditions.Find(fsm.CannotPromote)), "it cannot be promoted")
	case n.Report.IsUnhealthy():
		return "it is unhealthy: " + describe.Text(n.Report.Fault())
	case !known:
		return "its agent is silent"
	case ago >= AliveWithin:
		return fmt.Sprintf("its agent has been silent for %s", round(ago))
	case n.Report.Delay != "":
		return fmt.Sprintf("it replays %s late: set its recovery_min_apply_delay to 0 first", n.Report.Delay)
	case n.Tags.NoStream:
		return "it gets WAL from the archive only: remove its tag nostream first"
	case n.Report.Cascades || n.Report.Via != "":
		return "it streams from another standby: remove its tag replicatefrom first"
	case !n.Report.StreamsIn(g.Epoch):
		return fmt.Sprintf("it does not stream from %s (last reported: %s)",
			s.Name(g.Lease.Holder), cmp.Or(n.Report.State, "nothing"))
	case g.Mode != fsm.Off && !g.Sync.Target().Has(n.ID):
		return "it is not in the synchronous set, so it may lack commits"
	case g.IsStrict() && countSyncCandidates(s, g, n.ID, heard) < g.RequiredStandbys():
		return fmt.Sprintf("the group is strict, and its commits would wait: %d standbys have to confirm them, "+
			"%d would be there", g.RequiredStandbys(), countSyncCandidates(s, g, n.ID, heard))
	}
	return ""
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
	return chooseEligible(s, g, to, func(n fsm.Node) string { return TakeoverObstacle(s, g, n, heard, describe) })
}

// ChooseSwitchoverCandidate is like ChooseCandidate, but also refuses a read-only standby. A failover may have no
// alternative to such a standby.
func ChooseSwitchoverCandidate(
	s *fsm.State, g fsm.Group, to fsm.NodeID, heard map[fsm.NodeID]time.Duration, describe Describer,
) (fsm.NodeID, error) {
	return chooseEligible(s, g, to, func(n fsm.Node) string {
		why := TakeoverObstacle(s, g, n, heard, describe)
		if why == "" && n.Report.IsReadOnlyLocally() {
			return describe.Text(fsm.ReasonCandidateReadOnly.With())
		}
		return why
	})
}

func chooseEligible(s *fsm.State, g fsm.Group, to fsm.NodeID, unfit func(fsm.Node) string) (fsm.NodeID, error) {
	var fit []fsm.Node
	var against []string
	for _, n := range s.Members(g.ID) {
		if n.ID == g.Lease.Holder && to != n.ID || to != "" && n.ID != to {
			continue
		}
		if why := unfit(n); why != "" {
			against = append(against, n.Name+": "+why)
			continue
		}
		fit = append(fit, n)
	}
	if len(fit) == 0 {
		if len(against) == 0 {
			against = []string{fmt.Sprintf("group %d has no standby", g.ID)}
		}
		return "", errors.New(strings.Join(against, "; "))
	}
	return bestCandidate(s, g, fit).ID, nil
}
