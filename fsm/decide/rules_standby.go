package decide

import (
	"time"

	"matriarch/fsm"
)

// standbyRules make a standby follow the current primary, after a rewind or a clone if necessary. If the standby cannot
// follow, they report why.
var standbyRules = []NodeRule{
	rule(
		"R290", "delayed standby has WAL that the primary does not have",
		"after replaying that WAL the standby would need a rewind, which would undo its delay",
		func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.unreplayedFork() != 0 },
		func(f Facts) (Action, fsm.Reason) {
			return TrimWAL{f.Epoch, f.PG.EndTimeline, f.unreplayedFork()},
				because("trimming_wal", f.PG.EndTimeline, f.PG.End, f.holderName(), f.unreplayedFork())
		},
	),
	rule(
		"R295", "upstream standby was promoted manually",
		"its cascading standbys have followed it onto a timeline that is not in the primary's history",
		Facts.followedPromotedRelay,
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()}, because("leaving_promoted_relay", f.PG.Timeline, f.upstreamName())
		},
	),
	rule(
		"R296", "upstream has restarted on a new timeline",
		"PostgreSQL follows it by itself, and without a record of that timeline the standby would be cloned",
		Facts.missedRestartOfUpstream,
		func(f Facts) (Action, fsm.Reason) {
			return RecordLineage{}, because("recording_lineage", f.holderName(), f.LastGrant.Timeline)
		},
	),
	rule(
		"R297", "standby has WAL that its primary does not have",
		"a server that was killed during startup can have WAL after its shutdown record; PostgreSQL would retry "+
			"streaming indefinitely",
		func(f Facts) bool {
			return f.CanFollow && f.Conf.Upstream != "" && !f.PG.Streaming && f.Relation == Diverged
		},
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()},
				because("leaving_to_rewind", f.PG.Timeline, f.PG.LSN, f.Fork, f.upstreamName())
		},
	),
	rule(
		"R299", "streaming standby waits for the Raft log",
		"later entries may show that its primary has only restarted, and R296 applies only to a connected standby",
		func(f Facts) bool { return f.IsReplayingLog && f.PG.Streaming && f.followsEndedEpoch() },
		fixedDecision(nil, because("awaiting_state")),
	).withInterval(100 * time.Millisecond),
	rule(
		"R300", "disconnect from the former primary",
		"WAL positions can be compared only when no more WAL arrives, and the former primary may return on another "+
			"timeline",
		Facts.followsEndedEpoch,
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()},
				because("leaving_ended_epoch", f.Conf.Epoch, f.State.Name(f.Conf.Upstream))
		},
	),
	rule(
		"R301", "delayed standby replays its local WAL",
		"PostgreSQL starts streaming only afterwards; configuration changes, such as a shorter delay, apply "+
			"immediately",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.isDelayedAndReplaying() },
		func(f Facts) (Action, fsm.Reason) {
			if c := f.delayedStandbyConf(); !f.Conf.Equal(c) {
				return Configure{c}, because("configuring_delayed")
			}
			return nil, because("replaying_delayed", f.PG.LSN, f.PG.End)
		},
	),
	rule(
		"R302", "waiting for replay to finish", "",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && !f.PG.ReplayComplete },
		func(f Facts) (Action, fsm.Reason) {
			if f.PG.ReplayObstacle != "" {
				return nil, because("replay_held_up", f.PG.LSN, f.PG.ReplayObstacle)
			}
			return nil, because("replaying", f.PG.LSN)
		},
	).withInterval(50 * time.Millisecond),
	rule(
		"R310", "timeline is not in the primary's history",
		"two different histories can have the same timeline number, so only a clone is safe",
		func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.Relation == Foreign },
		func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			source, createdIn := f.State.Name(from), f.Local.LineageOf(f.PG.Timeline)
			if createdIn.IsZero() {
				return Clone{from, f.Epoch}, because("cloning_unrecorded_timeline", f.PG.Timeline, source)
			}
			return Clone{from, f.Epoch}, because("cloning_foreign_timeline", f.PG.Timeline, createdIn, source)
		},
	),
	rule(
		"R312", "rewind a diverged standby", "the WAL that only this node has is saved before the rewind",
		func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.Relation == Diverged },
		func(f Facts) (Action, fsm.Reason) {
			return Rewind{f.Group.Lease.Holder, f.Epoch, f.Fork},
				because("rewinding", f.PG.Timeline, f.PG.LSN, f.holderName(), f.Fork, f.LastGrant.Timeline)
		},
	),
	rule(
		"R314", "diverged standby waits for the primary to accept connections", "",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.Relation != Follows },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_open_primary", f.Relation, f.holderName())
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R320", "primary has removed WAL that this standby needs",
		"the WAL archive is tried first; a clone loses nothing, because the primary has every change that this node "+
			"has",
		func(f Facts) bool {
			return f.CanClone && f.PG.WALRemoved && !f.PG.Streaming && !f.needsArchiveWAL() && f.activeRelay() == "" &&
				!f.isArchiveOnly()
		},
		func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			return Clone{from, f.Epoch}, because("cloning_for_removed_wal", f.holderName(), f.State.Name(from))
		},
	),
	rule(
		"R330", "follow the primary", "",
		func(f Facts) bool { return f.CanFollow && !f.Conf.Equal(f.wantStandbyConf()) },
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantStandbyConf()}, because("following", f.holderName(), f.Epoch,
				f.explainConf(f.wantStandbyConf()))
		},
	),
	rule(
		"R332", "standby is stuck on an abandoned timeline",
		"a running standby that has read a timeline's history file follows only descendants of that timeline",
		func(f Facts) bool {
			return f.CanFollow && f.Relation == Follows && f.PG.AbandonedTimeline != 0 &&
				(f.PG.Stuck || f.Conf.NoStream && f.ReplayStalledFor >= stalledAfter)
		},
		func(f Facts) (Action, fsm.Reason) {
			return StopPG{}, because("leaving_abandoned_timeline", f.PG.AbandonedTimeline, f.LastGrant.Timeline,
				f.holderName())
		},
	),
	rule(
		"R335", "update replication slots on a standby",
		"a standby retains WAL for others; slots left from the node's time as primary would retain WAL indefinitely",
		func(f Facts) bool {
			return f.CanFollow && f.PG.SlotsOutdated && (f.PG.Streaming || f.Conf.FetchFromArchive || f.Conf.NoStream)
		},
		fixedDecision(ReconcileSlots{}, because("keeping_cascade_slots")),
	),
	rule(
		"R337", "copy logical slots",
		"a server loads copied slots only at startup, and cannot drop synchronized slots while it runs",
		func(f Facts) bool { return f.CanFollow && (f.PG.Streaming || f.Conf.NoStream) && f.PG.CopySlots },
		func(f Facts) (Action, fsm.Reason) {
			return StopPG{}, because("copying_slots", f.holderName())
		},
	),
	rule(
		"R338", "restart after a trial of parameters", "some parameters can be reverted only by a restart",
		func(f Facts) bool { return f.CanFollow && (f.PG.Streaming || f.Conf.NoStream) && f.RunsExpiredTrial },
		fixedDecision(StopPG{}, because("ending_trial")),
	),
	rule(
		"R340", "running as standby", "",
		func(f Facts) bool { return f.CanFollow && f.PG.Streaming },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("streaming", f.upstreamName(), f.Epoch, f.PG.Timeline, f.PG.LSN)
		},
	),
	rule(
		"R345", "running as archive-only standby", "the node is tagged nostream, or is held at a standby site",
		func(f Facts) bool { return f.CanFollow && f.Conf.NoStream },
		func(f Facts) (Action, fsm.Reason) {
			if failure := f.archiveFailure(); failure.Code != "" {
				return nil, failure.AsReason()
			}
			return nil, because("replaying_archive", f.Epoch, f.PG.Timeline, f.PG.LSN)
		},
	),
	rule(
		"R350", "standby is not streaming", "",
		func(f Facts) bool { return f.CanFollow },
		func(f Facts) (Action, fsm.Reason) {
			why := because("connecting", f.upstreamName(), f.Epoch, f.PG.LSN)
			if f.PG.UpstreamRefusal != "" {
				why = fsm.ReasonAbout.With(why, f.PG.UpstreamRefusal)
			}
			if f.Conf.FetchFromArchive {
				why = because("fetching_removed_wal", why)
			}
			return nil, why
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R900", "no primary", "",
		always,
		func(f Facts) (Action, fsm.Reason) {
			why := because("no_primary_to_follow", f.PG.Timeline, f.PG.LSN, f.explainLease())
			if f.Local.IsOlderCopy {
				why = because("data_is_older_copy", why)
			}
			return nil, why
		},
	),
}
