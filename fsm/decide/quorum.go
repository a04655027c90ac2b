package decide

import (
	"slices"

	"matriarch/fsm"
)

// intersectsEveryQuorum reports whether every set that can acknowledge a commit under p has a member in r, which means
// that r has at least |S| - K + 1 members of S. Only the holder satisfies a pair that needs no standby. A pair that
// needs more standbys than it has acknowledges nothing.
func intersectsEveryQuorum(p fsm.SyncSet, r []fsm.NodeID) bool {
	if p.K == 0 {
		return false
	}
	have := 0
	for _, id := range p.S {
		if slices.Contains(r, id) {
			have++
		}
	}
	return have >= len(p.S)-p.K+1
}

// CheckElectionQuorum reports whether the recruited nodes r together certainly have every acknowledged commit, and otherwise
// says who is missing. They do if they include the last holder or the last writer with intact data, or if they
// intersect the quorums of every pair in force. atEnd means that r has the shutdown checkpoint of a holder, which
// satisfies the pairs that were in force at that shutdown. s only supplies the names of the nodes.
func CheckElectionQuorum(s *fsm.State, g fsm.Group, members, r []fsm.NodeID, atEnd bool) (bool, fsm.Reason) {
	if g.Sync.Unknown {
		for _, m := range members {
			if !slices.Contains(r, m) {
				return false, fsm.ReasonSyncSetUnknown.With()
			}
		}
		return len(members) > 0, fsm.Reason{}
	}
	if slices.Contains(r, g.LastHolder) || slices.Contains(r, lastWriter(g)) {
		return true, fsm.Reason{}
	}
	if e := g.Shutdown; !atEnd && e != nil && !e.VisibleSince.IsZero() {
		return false, fsm.ReasonVisibleWALMissing.With(e.Epoch)
	}
	pairs, since := activeSyncSets(g)
	if atEnd {
		pairs = since
	}
	for _, p := range pairs {
		if !intersectsEveryQuorum(p, r) {
			return false, explainMissingStandbys(s, p, r)
		}
	}
	return atEnd || len(pairs) > 0, fsm.Reason{}
}

// lastWriter returns the node of the last recorded promotion. Later holders had no standby, so they acknowledged no
// commit if they required one. If a pair in force requires none, lastWriter returns no node.
func lastWriter(g fsm.Group) fsm.NodeID {
	if slices.ContainsFunc(g.Sync.Sets, func(p fsm.SyncSet) bool { return p.K == 0 }) {
		return ""
	}
	return g.LastPromotion().Holder
}

// activeSyncSets returns the pairs that an election has to satisfy, and those of them that followed a holder's clean
// shutdown.
func activeSyncSets(g fsm.Group) (all, since []fsm.SyncSet) {
	switch {
	case g.Shutdown == nil:
		return g.Sync.Sets, g.Sync.Sets
	case g.Shutdown.Epoch == g.Epoch: // No lease was granted since.
		return g.Shutdown.SyncSets, nil
	}
	return slices.Concat(g.Shutdown.SyncSets, g.Sync.Sets), g.Sync.Sets
}

// hasShutdownRecord reports whether a recruit has everything that the holder which stopped cleanly had.
func hasShutdownRecord(g fsm.Group, r Recruit) bool {
	return g.Shutdown.IsContainedIn(r.Timeline, r.Lineage, r.LSN)
}

func explainMissingStandbys(s *fsm.State, p fsm.SyncSet, r []fsm.NodeID) fsm.Reason {
	if p.K == 0 {
		return fsm.ReasonNoSyncStandby.With()
	}
	missing := slices.DeleteFunc(slices.Clone(p.S), func(id fsm.NodeID) bool { return slices.Contains(r, id) })
	return fsm.ReasonStandbysMissing.With(p.K, len(p.S), s.JoinNames(missing))
}
