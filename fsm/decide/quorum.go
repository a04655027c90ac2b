package decide

import (
	"slices"

	"matriarch/fsm"
)

// intersectsEveryQuorum reports whether the nodes include a standby from every combination that can acknowledge a
// commit under the synchronous standby set. That requires at least |S| - K + 1 of the set's standbys. The result is
// false if K is 0, because the primary alone may then have a commit. It is true if K exceeds |S|, because such a set
// acknowledges nothing.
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

// CheckElectionQuorum reports whether the recruited nodes, which have answered in an election, together certainly have
// every acknowledged commit. If not, the reason says which nodes are missing.
//
// The nodes suffice if they include the last lease holder or the last promoted node, with intact data. They also
// suffice if they intersect every quorum of every synchronous standby set in force. If these sets are unknown, all
// members must have answered.
//
// The argument hasShutdownCheckpoint says that a recruited node has the last primary's shutdown checkpoint. The sets
// that were in force at that shutdown are then satisfied. The state supplies only the names of the nodes.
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
	for _, p := range sets {
		if !intersectsEveryQuorum(p, recruited) {
			return false, explainMissingStandbys(s, p, recruited)
		}
	}
	return hasShutdownCheckpoint || len(sets) > 0, fsm.Reason{}
}

// lastWriter returns the last promoted node, if no later lease holder can have acknowledged a commit. Later holders
// recorded no promotion, so no standby followed them, and their synchronous commits could not complete. The result is
// empty if a synchronous standby set in force requires no standby.
func lastWriter(g fsm.Group) fsm.NodeID {
	if slices.ContainsFunc(g.Sync.Sets, func(p fsm.SyncSet) bool { return p.K == 0 }) {
		return ""
	}
	return g.LastPromotion().Holder
}

// activeSyncSets returns all synchronous standby sets that an election must satisfy. The second result has only the
// sets that came into force after the last recorded clean shutdown.
func activeSyncSets(g fsm.Group) (all, afterShutdown []fsm.SyncSet) {
	switch {
	case g.Shutdown == nil:
		return g.Sync.Sets, g.Sync.Sets
	case g.Shutdown.Epoch == g.Epoch: // No lease was granted since.
		return g.Shutdown.SyncSets, nil
	}
	return slices.Concat(g.Shutdown.SyncSets, g.Sync.Sets), g.Sync.Sets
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
	return fsm.ReasonStandbysMissing.With(set.K, len(set.S), s.JoinNames(missing))
}
