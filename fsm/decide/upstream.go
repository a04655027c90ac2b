package decide

import (
	"cmp"
	"slices"
	"time"

	"matriarch/fsm"
)

// A standby always follows the primary of one epoch. This file decides by which route the WAL arrives: directly,
// through another standby (a relay), or through the archive. See
// docs/adr/0068-standbys-follow-an-epoch-by-any-route.md.

// Route is what a standby reports about the way in which it gets WAL.
type Route struct {
	State    fsm.NodeState // of a healthy standby that does not stream; otherwise empty
	Failure  fsm.Condition // why an archive-only or delayed standby does not follow
	Cascades bool          // see fsm.Report
	Fallback fsm.Condition // why the standby does not use the relay that its tag names
}

// RouteOf describes the route of a standby.
func RouteOf(v View) Route {
	f := nodeFacts(v)
	if !f.CanFollow || !f.PG.InRecovery {
		return Route{}
	}
	relay, fallback := f.chooseRelay()
	r := Route{Cascades: relay != "", Fallback: fallback}
	switch {
	case f.PG.Streaming:
	case f.Conf.NoStream && f.Conf.Epoch == f.Epoch:
		if r.Failure = f.archiveFailure(); r.Failure.Code == "" {
			r.State = fsm.StateArchiveRecovery
		}
	case f.isDelayedAndReplaying() && f.Relation == Foreign:
		r.Failure = fsm.TimelineAbandoned.With(f.Node.Name)
	case f.isDelayedAndReplaying():
		r.State = fsm.StateReplaying
	}
	return r
}

// chooseRelay returns the standby that the tag replicatefrom names, if this node can stream from it. Otherwise fallback says
// why not. Both are empty if there is no tag, or if it names the primary.
func (f Facts) chooseRelay() (id fsm.NodeID, fallback fsm.Condition) {
	name := f.Node.Tags.ReplicateFrom
	if name == "" {
		return "", fsm.Condition{}
	}
	n, known := f.memberNamed(name)
	switch {
	case !known:
		return "", fsm.RelayUnknown.With(f.Group.ID)
	case n.ID == f.Group.Lease.Holder:
		return "", fsm.Condition{}
	case f.isInRelayCycle():
		return "", fsm.RelayCycle.With()
	case slices.Contains(f.Silent, n.ID):
		return "", fsm.RelaySilent.With(name)
	case !f.isStreaming(n) || !n.Report.Open:
		return "", fsm.RelayNotStreaming.With(name)
	case f.RelayFailed:
		return "", fsm.RelayFailed.With(name)
	case f.Local.IsOlderCopy:
		return "", fsm.DirectForOlderCopy.With()
	// The check of a switchover refuses a cascading candidate.
	case f.Group.Op != nil && f.Group.Op.To == f.Self && f.Group.Op.Phase != fsm.Check:
		return "", fsm.DirectForPromotion.With()
	case f.Group.IsStrict() && f.countOtherSyncStandbys() < f.Group.RequiredStandbys():
		return "", fsm.DirectForStrictGroup.With()
	case f.Group.HasLogicalSlots() && n.Report.PGVersion >= fsm.FailoverSlotsVersion:
		return "", fsm.DirectForSlotSync.With()
	}
	return n.ID, fsm.Condition{}
}

// activeRelay is the relay to stream from now. A standby stays with the primary until no commit waits for it any more.
func (f Facts) activeRelay() fsm.NodeID {
	if f.Group.Sync.Has(f.Self) {
		return ""
	}
	id, _ := f.chooseRelay()
	return id
}

func (f Facts) memberNamed(name string) (fsm.Node, bool) {
	for _, n := range f.State.Members(f.Group.ID) {
		if n.Name == name {
			return n, true
		}
	}
	return fsm.Node{}, false
}

// isInRelayCycle reports whether the tags lead back to this node without passing the primary.
func (f Facts) isInRelayCycle() bool {
	n := f.Node
	for range f.memberIDs() {
		next, known := f.memberNamed(n.Tags.ReplicateFrom)
		if !known || next.ID == f.Group.Lease.Holder {
			return false
		}
		if n = next; n.ID == f.Self {
			return true
		}
	}
	return false
}

func (f Facts) isStreaming(n fsm.Node) bool {
	return n.Report.StreamsIn(f.Epoch) && !slices.Contains(f.Silent, n.ID)
}

// countOtherSyncStandbys counts the other members of the synchronous set that stream and may stay in it.
func (f Facts) countOtherSyncStandbys() (count int) {
	for _, id := range f.Group.Sync.Target().S {
		if n := f.State.Nodes[id]; id != f.Self && f.isStreaming(n) && !n.Tags.NoSync && !n.Report.Cascades {
			count++
		}
	}
	return count
}

// followedPromotedRelay reports whether a relay that a person promoted has led this standby onto its own timeline.
func (f Facts) followedPromotedRelay() bool {
	return f.CanFollow && f.Conf.Upstream != "" && f.Node.Tags.ReplicateFrom != "" &&
		f.PG.Timeline > f.LastGrant.Timeline && f.Relation == Foreign
}

// skipsTimeline reports whether a number is unused between this standby's timeline and the primary's. PostgreSQL
// requests history files from an archive in sequence, and stops at the first missing one.
func (f Facts) skipsTimeline() bool {
	return slices.ContainsFunc(f.Group.Ancestry(f.LastGrant), func(g fsm.Grant) bool {
		return g.Timeline > f.PG.Timeline && g.Timeline > g.Parent+1
	})
}

// stalledAfter is how long replay may stand still while the archive has more.
const stalledAfter = time.Minute

// archiveFailure returns the condition that keeps WAL from an archive-only standby, or the zero Condition.
func (f Facts) archiveFailure() fsm.Condition {
	switch {
	case !f.PG.HasArchive:
		return fsm.NoArchiveToRead.With()
	case f.PG.ReplayObstacle == "" && f.ReplayStalledFor >= stalledAfter:
		return fsm.ArchiveMissesWAL.With(f.PG.LSN, f.Node.Name)
	}
	return fsm.Condition{}
}

// isDelayedAndReplaying reports whether a delayed standby has no walreceiver because it still has WAL to replay.
func (f Facts) isDelayedAndReplaying() bool {
	return f.PG.Delayed && !f.PG.Streaming &&
		(f.PG.ReplayObstacle != "" || f.Conf.Upstream == "" && !f.PG.ReplayComplete)
}

// delayedStandbyConf returns the configuration of a delayed standby without an upstream. The standby opens without
// having streamed if the primary has all of its WAL.
func (f Facts) delayedStandbyConf() Conf {
	c := Conf{Phase: cmp.Or(f.Conf.Phase, Closed)}
	if relation, _ := f.compareWALEnd(); relation == Follows {
		c.Phase = Open
	}
	return f.withClusterSettings(c)
}

func (f Facts) compareWALEnd() (Relation, fsm.LSN) {
	return CompareHistory(f.Group, f.PG.EndTimeline, f.PG.End, f.Local.LineageOf(f.PG.EndTimeline))
}

// unreplayedFork returns where a delayed standby's WAL leaves the primary's history. It returns 0 if the WAL does not,
// or if replay has passed that point.
func (f Facts) unreplayedFork() fsm.LSN {
	relation, fork := f.compareWALEnd()
	if relation != Diverged || f.PG.LSN > fork {
		return 0
	}
	return fork
}

// upstreamName names the server that a standby is set to stream from.
func (f Facts) upstreamName() string {
	return f.State.Name(cmp.Or(f.Conf.Via, f.Group.Lease.Holder))
}
