package decide

import (
	"time"

	"matriarch/fsm"
)

// standbyRules make a standby follow the current primary, after a rewind or a clone if necessary. If the standby cannot
// follow, they report why.
var standbyRules = []NodeRule{
	rule(
		"R290", "a delayed standby has WAL that the primary lacks",
		"once that is replayed only a rewind helps, which brings the data up to the present",
		func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.unreplayedFork() != 0 },
		func(f Facts) (Action, fsm.Reason) {
			return TrimWAL{f.Epoch, f.PG.EndTimeline, f.unreplayedFork()},
				because("trimming_wal", f.PG.EndTimeline, f.PG.End, f.holderName(), f.unreplayedFork())
		},
	),
	rule(
		"R295", "a relay was promoted by hand",
		"its cascading standbys have followed it onto a timeline that is not the group's",
		Facts.followedPromotedRelay,
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()}, because("leaving_promoted_relay", f.PG.Timeline, f.upstreamName())
		},
	),
	rule(
		"R297", "follows a primary that lacks some of its WAL",
		"a server that was killed while it started can have WAL behind its shutdown record; "+
			"PostgreSQL would try to follow for ever",
		func(f Facts) bool {
			return f.CanFollow && f.Conf.Upstream != "" && !f.PG.Streaming && f.Relation == Diverged
		},
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()},
				because("leaving_to_rewind", f.PG.Timeline, f.PG.LSN, f.Fork, f.upstreamName())
		},
	),
	rule(
		"R300", "detach from a former primary",
		"its position is compared with the new one's once nothing more arrives, "+
			"and that server may come back on another timeline",
		Facts.followsEndedEpoch,
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.Conf.Detached()},
				because("leaving_ended_epoch", f.Conf.Epoch, f.State.Name(f.Conf.Upstream))
		},
	),
	rule(
		"R301", "a delayed standby replays what it has",
		"PostgreSQL streams only after that; settings, a shorter delay among them, do not wait so long",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.isDelayedAndReplaying() },
		func(f Facts) (Action, fsm.Reason) {
			if c := f.delayedStandbyConf(); !f.Conf.Equal(c) {
				return Configure{c}, because("configuring_delayed")
			}
			return nil, because("replaying_delayed", f.PG.LSN, f.PG.End)
		},
	),
	rule(
		"R302", "waiting for the end of replay", "",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && !f.PG.ReplayComplete },
		func(f Facts) (Action, fsm.Reason) {
			if f.PG.ReplayObstacle != "" {
				return nil, because("replay_held_up", f.PG.LSN, f.PG.ReplayObstacle)
			}
			return nil, because("replaying", f.PG.LSN)
		},
	).withInterval(50 * time.Millisecond),
	rule(
		"R310", "foreign timeline", "equal timeline numbers can hide different histories: only a clone is safe",
		func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.Relation == Foreign },
		func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			return Clone{from, f.Epoch},
				because("cloning_foreign_timeline", f.PG.Timeline, f.Local.LineageOf(f.PG.Timeline), f.State.Name(from))
		},
	),
	rule(
		"R312", "diverged", "WAL that only this node has is set aside, then rewound",
		func(f Facts) bool { return f.CanClone && f.Conf.Upstream == "" && f.Relation == Diverged },
		func(f Facts) (Action, fsm.Reason) {
			return Rewind{f.Group.Lease.Holder, f.Epoch, f.Fork},
				because("rewinding", f.PG.Timeline, f.PG.LSN, f.holderName(), f.Fork, f.LastGrant.Timeline)
		},
	),
	rule(
		"R314", "diverged, primary not open yet", "",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.Relation != Follows },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_open_primary", f.Relation, f.holderName())
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R320", "the primary no longer has the WAL needed",
		"this node's WAL is a prefix of the primary's, so a clone loses nothing; the archive is asked first",
		func(f Facts) bool {
			return f.CanClone && f.PG.WALRemoved && !f.PG.Streaming && !f.needsArchiveWAL() && f.activeRelay() == "" &&
				!f.Group.IsArchiveOnly(f.Node)
		},
		func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			return Clone{from, f.Epoch}, because("cloning_for_removed_wal", f.holderName(), f.State.Name(from))
		},
	),
	rule(
		"R330", "follow", "",
		func(f Facts) bool { return f.CanFollow && !f.Conf.Equal(f.wantStandbyConf()) },
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantStandbyConf()}, because("following", f.holderName(), f.Epoch,
				f.explainConf(f.wantStandbyConf()))
		},
	),
	rule(
		"R332", "waits for an abandoned timeline",
		"a running standby that has seen a timeline's history file follows only descendants of that timeline",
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
		"R335", "slots on a standby",
		"members that cascade from it need one; those of a former primary would keep WAL for ever",
		func(f Facts) bool {
			return f.CanFollow && f.PG.SlotsOutdated && (f.PG.Streaming || f.Conf.FetchFromArchive)
		},
		fixedDecision(ReconcileSlots{}, because("keeping_cascade_slots")),
	),
	rule(
		"R337", "copy logical slots", "before PostgreSQL 17 a server reads slots at its start only",
		func(f Facts) bool { return f.CanFollow && f.PG.Streaming && f.PG.CopySlots },
		func(f Facts) (Action, fsm.Reason) {
			return StopPG{}, because("copying_slots", f.holderName())
		},
	),
	rule(
		"R338", "the end of a trial", "some settings change by a restart only",
		func(f Facts) bool { return f.CanFollow && (f.PG.Streaming || f.Conf.NoStream) && f.RunsExpiredTrial },
		fixedDecision(StopPG{}, because("ending_trial")),
	),
	rule(
		"R340", "standby", "",
		func(f Facts) bool { return f.CanFollow && f.PG.Streaming },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("streaming", f.upstreamName(), f.Epoch, f.PG.Timeline, f.PG.LSN)
		},
	),
	rule(
		"R345", "archive-only standby", "by the tag nostream",
		func(f Facts) bool { return f.CanFollow && f.Conf.NoStream },
		func(f Facts) (Action, fsm.Reason) {
			if failure := f.archiveFailure(); failure.Code != "" {
				return nil, failure.AsReason()
			}
			return nil, because("replaying_archive", f.Epoch, f.PG.Timeline, f.PG.LSN)
		},
	),
	rule(
		"R350", "standby that does not stream", "",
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
			why := because("no_primary_to_follow", f.PG.Timeline, f.PG.LSN, f.Group.ID, f.explainLease())
			if f.Local.IsOlderCopy {
				why = because("data_is_older_copy", why)
			}
			return nil, why
		},
	),
}
