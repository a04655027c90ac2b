package decide

import (
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// CheckTrust returns an error if a member has more WAL than the candidate of 'failover --trust', in the order of an
// election. The map summaries describes the WAL of every member that has answered. A running member that has not
// answered may have more WAL, so it causes an error too.
func CheckTrust(
	s *fsm.State, g fsm.Group, candidate fsm.NodeID, summaries map[fsm.NodeID]WALSummary,
	sinceKeepalive map[fsm.NodeID]time.Duration,
) error {
	position := func(id fsm.NodeID) Recruit { return Recruit{Lineage: summaries[id].Lineage, LSN: summaries[id].End} }
	best := candidate
	for _, n := range s.Members(g.ID) {
		_, hasSummary := summaries[n.ID]
		if ago, isSeen := sinceKeepalive[n.ID]; isSeen && ago < AliveWithin && !hasSummary && n.ID != candidate {
			return message.Errorf("cannot trust %s, because %s is running and has not said how much WAL it has:"+
				"\nHINT: try again; to give up the commits of %[2]s, use --accept-data-loss instead of --trust",
				s.Name(candidate), n.Name)
		}
		if summaries[n.ID].SystemID == g.SystemID && compareWAL(position(n.ID), position(best)) > 0 {
			best = n.ID
		}
	}
	own, hasAnswered := summaries[candidate]
	switch most := summaries[best]; {
	case best == candidate:
		return nil
	case !hasAnswered:
		return message.Errorf("could not compare the WAL of %s with that of %s:"+
			"\nHINT: start %[1]s, or choose %[2]s", s.Name(candidate), s.Name(best))
	default:
		return message.Errorf("cannot trust %s, because %s has more WAL:"+
			"\nDETAIL: %[1]s is at %[3]s on timeline %[4]d, and %[2]s at %[5]s on timeline %[6]d;"+
			"\nHINT: choose %[2]s; to give up its commits, use --accept-data-loss instead of --trust",
			s.Name(candidate), s.Name(best), own.End, own.Timeline, most.End, most.Timeline)
	}
}
