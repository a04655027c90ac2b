package decide

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// standbyRules make a standby follow the current primary, after a rewind or a clone if necessary. If the standby cannot
// follow, they report why.
var standbyRules = []NodeRule{
	{
		ID: "R290", Name: "delayed standby has WAL that the primary does not have",
		Why:  "after replaying that WAL the standby would need a rewind, which would undo its delay",
		When: func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.unreplayedFork() != 0 },
		Then: func(f Facts) (Action, fsm.Reason) {
			return TrimWAL{f.Epoch, f.PG.EndTimeline, f.unreplayedFork()},
				becausef("this node has WAL on timeline %d up to %s, but primary %s left that timeline at %s: "+
					"restarting to move the diverged WAL out of pg_wal before it is replayed", f.PG.EndTimeline,
					f.PG.End, f.holderName(), f.unreplayedFork())
		},
	},
	{
		ID: "R295", Name: "upstream standby was promoted manually",
		Why:  "its cascading standbys have followed it onto a timeline that is not in the primary's history",
		When: Facts.followedPromotedRelay,
		Then: func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()}, becausef("timeline %d is not in the primary's history: "+
				"disconnecting from %s", f.PG.Timeline, f.upstreamName())
		},
	},
	{
		ID: "R296", Name: "upstream has restarted on a new timeline",
		Why:  "PostgreSQL follows it by itself, and without a record of that timeline the standby would be cloned",
		When: Facts.missedRestartOfUpstream,
		Then: func(f Facts) (Action, fsm.Reason) {
			return RecordLineage{}, becausef("%s has restarted as primary: recording its timeline %d", f.holderName(),
				f.LastGrant.Timeline)
		},
	},
	{
		ID: "R297", Name: "standby has WAL that its primary does not have",
		Why: "a server that was killed during startup can have WAL after its shutdown record; PostgreSQL would retry " +
			"streaming indefinitely",
		When: func(f Facts) bool {
			return f.CanFollow && f.Conf.Upstream != "" && !f.PG.Streaming && f.Relation == Diverged
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()},
				becausef("this node is on timeline %d at LSN %s, but the primary left that timeline at %s: "+
					"disconnecting from %s to rewind", f.PG.Timeline, f.PG.LSN, f.Fork, f.upstreamName())
		},
	},
	{
		ID: "R298", Name: "compare an unrecorded timeline with the primary's",
		Why:  "the standby may have followed a primary without its agent; if the WAL is the same, no clone is needed",
		When: Facts.mayShareUnrecordedTimeline,
		Then: func(f Facts) (Action, fsm.Reason) {
			return CompareWAL{f.Epoch, f.PG.Timeline},
				becausef("Matriarch has no record of this node's timeline %d: comparing its WAL with that of "+
					"primary %s", f.PG.Timeline, f.holderName())
		},
	},
	{
		ID: "R299", Name: "streaming standby waits for the Raft log",
		Why: "later entries may show that its primary has only restarted, and R296 applies only to a connected " +
			"standby",
		When:     func(f Facts) bool { return f.IsReplayingLog && f.PG.Streaming && f.followsEndedEpoch() },
		Reason:   becausef("waiting to receive the cluster state"),
		Interval: 100 * time.Millisecond,
	},
	{
		ID: "R300", Name: "disconnect from the former primary",
		Why: "WAL positions can be compared only when no more WAL arrives, and the former primary may return on " +
			"another timeline",
		When: Facts.followsEndedEpoch,
		Then: func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()},
				becausef("the primary's lease (epoch %s) has ended: disconnecting from the former primary %s",
					f.Conf.Epoch, f.State.Name(f.Conf.Upstream))
		},
	},
	{
		ID: "R301", Name: "delayed standby replays its local WAL",
		Why: "PostgreSQL starts streaming only afterwards; configuration changes, such as a shorter delay, apply " +
			"immediately",
		When: func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.isDelayedAndReplaying() },
		Then: func(f Facts) (Action, fsm.Reason) {
			if c := f.delayedStandbyConf(); !f.Conf.Equal(c) {
				return Configure{c}, becausef("applying the configuration while replay is delayed")
			}
			return nil, becausef("replaying local WAL with recovery_min_apply_delay (at %s of %s) before following "+
				"the primary", f.PG.LSN, f.PG.End)
		},
	},
	{
		ID: "R302", Name: "waiting for replay to finish",
		When: func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && !f.PG.ReplayComplete },
		Then: func(f Facts) (Action, fsm.Reason) {
			if f.PG.ReplayObstacle != "" {
				return nil, becausef("replay is blocked at %s: %s; streaming resumes when replay has finished",
					f.PG.LSN, f.PG.ReplayObstacle)
			}
			return nil, becausef("replaying local WAL, at LSN %s", f.PG.LSN)
		},
		Interval: 50 * time.Millisecond,
	},
	{
		ID: "R310", Name: "timeline is not in the primary's history",
		Why:  "two different histories can have the same timeline number, so only a clone is safe",
		When: func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.Relation == Foreign },
		Then: func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			source, createdIn := f.State.Name(from), f.Local.LineageOf(f.PG.Timeline)
			if createdIn.IsZero() {
				return Clone{from, f.Epoch}, fsm.ReasonTimelineUnrecorded.With(f.PG.Timeline, source)
			}
			return Clone{from, f.Epoch}, fsm.ReasonTimelineForeign.With(f.PG.Timeline, createdIn, source)
		},
	},
	{
		ID: "R312", Name: "rewind a diverged standby",
		Why:  "the WAL that only this node has is saved before the rewind",
		When: func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.Relation == Diverged },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Rewind{f.Group.Lease.Holder, f.Epoch, f.Fork},
				becausef("this node is on timeline %d at LSN %s, but primary %s left that timeline at %s for "+
					"timeline %d: saving a copy of the diverged WAL, then rewinding", f.PG.Timeline, f.PG.LSN,
					f.holderName(), f.Fork, f.LastGrant.Timeline)
		},
	},
	{
		ID: "R314", Name: "diverged standby waits for the primary to accept connections",
		When: func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.Relation != Follows },
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("this node needs a rewind or a clone (its WAL history is %s); waiting for primary "+
				"%s to accept connections", f.Relation, f.holderName())
		},
		Interval: 100 * time.Millisecond,
	},
	{
		ID: "R320", Name: "primary has removed WAL that this standby needs",
		Why: "the WAL archive is tried first; a clone loses nothing, because the primary has every change that this " +
			"node has",
		When: func(f Facts) bool {
			return f.CanClone && f.PG.WALRemoved && !f.PG.Streaming && !f.needsArchiveWAL() && f.activeRelay() == "" &&
				!f.isArchiveOnly()
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			return Clone{from, f.Epoch}, fsm.ReasonWALRemoved.With(f.holderName(), coded.Node(f.State.Name(from)))
		},
	},
	{
		ID: "R330", Name: "follow the primary",
		When: func(f Facts) bool { return f.CanFollow && !f.Conf.Equal(f.wantStandbyConf()) },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantStandbyConf()}, becausef("following %s, epoch %s: %s", f.holderName(), f.Epoch,
				f.explainConf(f.wantStandbyConf()))
		},
	},
	{
		ID: "R332", Name: "standby is stuck on an abandoned timeline",
		Why: "a running standby that has read a timeline's history file follows only descendants of that timeline",
		When: func(f Facts) bool {
			return f.CanFollow && f.Relation == Follows && f.PG.AbandonedTimeline != 0 &&
				(f.PG.Stuck || f.Conf.NoStream && f.ReplayStalledFor >= stalledAfter)
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return StopPG{}, becausef("timeline %d was abandoned: restarting to follow timeline %d of %s",
				f.PG.AbandonedTimeline, f.LastGrant.Timeline, f.holderName())
		},
	},
	{
		ID: "R335", Name: "update replication slots on a standby",
		Why: "a standby retains WAL for others; slots left from the node's time as primary would retain WAL " +
			"indefinitely",
		When: func(f Facts) bool {
			return f.CanFollow && f.PG.SlotsOutdated && (f.PG.Streaming || f.Conf.FetchFromArchive || f.Conf.NoStream)
		},
		Action: ReconcileSlots{},
		Reason: becausef("updating the replication slots that this standby keeps for other standbys"),
	},
	{
		ID: "R337", Name: "copy logical slots",
		Why: "a server loads copied slots only at startup, and cannot drop synchronized slots while it runs",
		When: func(f Facts) bool {
			// A primary that stops for a major upgrade would not admit this standby again.
			mayRestart := !f.State.Cluster.Upgrade.IsRunning()
			return f.CanFollow && (f.PG.Streaming || f.Conf.NoStream) && f.PG.CopySlots && mayRestart
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return StopPG{}, becausef("restarting to load the logical slots copied from %s", f.holderName())
		},
	},
	{
		ID: "R338", Name: "restart after a trial of parameters",
		Why:    "some parameters can be reverted only by a restart",
		When:   func(f Facts) bool { return f.CanFollow && (f.PG.Streaming || f.Conf.NoStream) && f.RunsExpiredTrial },
		Action: StopPG{},
		Reason: becausef("the trial of new parameters ('matriarch config try') has ended: restarting with the " +
			"previous values"),
	},
	{
		ID: "R340", Name: "running as standby",
		When: func(f Facts) bool { return f.CanFollow && f.PG.Streaming },
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("streaming from %s, epoch %s, timeline %d, at %s", f.upstreamName(), f.Epoch,
				f.PG.Timeline, f.PG.LSN)
		},
	},
	{
		ID: "R345", Name: "running as archive-only standby",
		Why:  "the node is tagged nostream, or is held at a standby site",
		When: func(f Facts) bool { return f.CanFollow && f.Conf.NoStream },
		Then: func(f Facts) (Action, fsm.Reason) {
			if failure := f.archiveFailure(); failure.Code != "" {
				return nil, failure.AsReason()
			}
			return nil, becausef("replaying WAL from the archive, epoch %s, timeline %d, at %s", f.Epoch, f.PG.Timeline,
				f.PG.LSN)
		},
	},
	{
		ID: "R350", Name: "standby is not streaming",
		When: func(f Facts) bool { return f.CanFollow },
		Then: func(f Facts) (Action, fsm.Reason) {
			why := becausef("connecting to %s, epoch %s, at %s", f.upstreamName(), f.Epoch, f.PG.LSN)
			if f.PG.UpstreamRefusal != "" {
				why = fsm.ReasonDetailed.With(why, f.PG.UpstreamRefusal)
			}
			if f.Conf.FetchFromArchive {
				why = becausef("%s; reading the WAL that the upstream server does not send from the archive", why)
			}
			return nil, why
		},
		Interval: 100 * time.Millisecond,
	},
	{
		ID: "R900", Name: "no primary",
		When: always[Facts],
		Then: func(f Facts) (Action, fsm.Reason) {
			why := becausef("there is no primary to follow: this node is on timeline %d at LSN %s, and the lease is %s",
				f.PG.Timeline, f.PG.LSN, f.explainLease())
			if f.Local.IsOlderCopy {
				why = becausef("%s; the data directory was replaced by an older copy: restore the newer directory if "+
					"it still exists, because it may have commits that no other member has", why)
			}
			return nil, why
		},
	},
}
