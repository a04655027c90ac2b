package decide

import (
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// intersectsEveryQuorum reports whether every commit that a synchronous standby set has acknowledged is on at least one
// of the given nodes. If commits wait for K of the set's N standbys, the nodes must include N - K + 1 of these
// standbys. The result is false if K is 0, because a commit may then be on the primary alone. The result is true if K
// exceeds N, because such a set acknowledges nothing.
func intersectsEveryQuorum(set fsm.SyncSet, nodes []fsm.NodeID) bool {
	if set.K == 0 {
		return false
	}
	have := 0
	for _, id := range set.S {
		if slices.Contains(nodes, id) {
			have++
		}
	}
	return have >= len(set.S)-set.K+1
}

// intersectsAllSets applies intersectsEveryQuorum to every set that an election must satisfy.
func intersectsAllSets(g fsm.Group, nodes []fsm.NodeID) bool {
	sets, _ := activeSyncSets(g)
	isMissed := func(set fsm.SyncSet) bool { return !intersectsEveryQuorum(set, nodes) }
	return len(sets) > 0 && !slices.ContainsFunc(sets, isMissed)
}

// CheckElectionQuorum reports whether every acknowledged commit is on at least one of the nodes that have answered in
// an election (the argument recruited). If not, the reason says which nodes are missing. The state is used only for
// their names.
//
// The nodes suffice if they include the last lease holder or the last promoted node, with intact data. They also
// suffice if they overlap with every combination of synchronous standbys that could have acknowledged a commit. If the
// synchronous standbys are unknown, all members must have answered.
//
// The argument hasShutdownCheckpoint says that one of the nodes has the last primary's shutdown checkpoint. That node
// has every commit up to the shutdown, so only later synchronous standby sets are checked.
func CheckElectionQuorum(
	s *fsm.State, g fsm.Group, members, recruited []fsm.NodeID, hasShutdownCheckpoint bool,
) (bool, fsm.Reason) {
	if g.Sync.Unknown {
		for _, m := range members {
			if !slices.Contains(recruited, m) {
				return false, fsm.ReasonSyncSetUnknown.With()
			}
		}
		return len(members) > 0, fsm.Reason{}
	}
	if slices.Contains(recruited, g.LastHolder) || slices.Contains(recruited, lastWriter(g)) {
		return true, fsm.Reason{}
	}
	if e := g.Shutdown; !hasShutdownCheckpoint && e != nil && !e.VisibleSince.IsZero() {
		return false, fsm.ReasonVisibleWALMissing.With(e.Epoch)
	}
	sets, since := activeSyncSets(g)
	if hasShutdownCheckpoint {
		sets = since
	}
	recruited = addLastPromoted(g, recruited)
	for _, p := range sets {
		if !intersectsEveryQuorum(p, recruited) {
			return false, explainMissingStandbys(s, p, recruited)
		}
	}
	return hasShutdownCheckpoint || len(sets) > 0, fsm.Reason{}
}

// CanSurvivorsElect predicts CheckElectionQuorum from the reports of the members that would take part in an election.
func CanSurvivorsElect(s *fsm.State, g fsm.Group, survivors []fsm.NodeID) (bool, fsm.Reason) {
	hasShutdownCheckpoint := g.Shutdown != nil && slices.ContainsFunc(survivors, func(id fsm.NodeID) bool {
		wroteIt := func(grant fsm.Grant) bool { return grant.Epoch == g.Shutdown.Epoch && grant.Holder == id }
		end := s.Nodes[id].Report.Flushed
		return slices.ContainsFunc(g.Grants, wroteIt) || g.Shutdown.IsContainedIn(end.Timeline, end.Epoch, end.LSN)
	})
	return CheckElectionQuorum(s, g, s.MemberIDs(g.ID), survivors, hasShutdownCheckpoint)
}

// lastWriter returns the last node that was promoted, which has every acknowledged commit. A later lease holder has not
// completed its promotion, so it had no standbys and could not acknowledge a synchronous commit. This argument fails if
// commits may have needed no standby, and the result is then empty.
func lastWriter(g fsm.Group) fsm.NodeID {
	if slices.ContainsFunc(g.Sync.Sets, func(p fsm.SyncSet) bool { return p.K == 0 }) {
		return ""
	}
	return g.LastPromotion().Holder
}

// addLastPromoted counts the last promoted node as present if the primary before it has answered. That node belongs to
// no set of its own lease. It has acknowledged only the commits of earlier primaries, and its predecessor has them all.
func addLastPromoted(g fsm.Group, recruited []fsm.NodeID) []fsm.NodeID {
	g = g.UpToLastPromotion()
	last, isPromoted := g.LastGrant()
	if !isPromoted || g.Shutdown != nil {
		return recruited
	}
	g.Grants = g.Grants[:len(g.Grants)-1]
	if !slices.Contains(recruited, g.LastPromotion().Holder) {
		return recruited
	}
	return append(slices.Clone(recruited), last.Holder)
}

// activeSyncSets returns all synchronous standby sets that an election must satisfy. The second result has only the
// sets that came into force after the last recorded clean shutdown.
func activeSyncSets(g fsm.Group) (all, afterShutdown []fsm.SyncSet) {
	sets := g.SyncSetsForElection()
	switch {
	case g.Shutdown == nil:
		return sets, sets
	case g.Shutdown.Epoch == g.Epoch: // No lease was granted since.
		return g.Shutdown.SyncSets, nil
	}
	return slices.Concat(g.Shutdown.SyncSets, sets), sets
}

// hasShutdownRecord reports whether a member's WAL contains the shutdown checkpoint of the last primary that stopped
// cleanly. The member then has all WAL of that primary.
func hasShutdownRecord(g fsm.Group, r Recruit) bool {
	return g.Shutdown.IsContainedIn(r.Timeline, r.Lineage, r.LSN)
}

func explainMissingStandbys(s *fsm.State, set fsm.SyncSet, present []fsm.NodeID) fsm.Reason {
	if set.K == 0 {
		return fsm.ReasonNoSyncStandby.With()
	}
	missing := slices.DeleteFunc(slices.Clone(set.S), func(id fsm.NodeID) bool { return slices.Contains(present, id) })
	return fsm.ReasonStandbysMissing.With(coded.Quorum(set.K), coded.Total(len(set.S)), s.JoinNames(missing))
}
