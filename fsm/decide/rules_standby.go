package decide

import (
	"fmt"
	"time"
)

// standbyRules bring a standby to its primary, and say what is in the way.
var standbyRules = []NodeRule{
	rule(
		"R290", "a delayed standby has WAL that the primary lacks",
		"once that is replayed only a rewind helps, which brings the data up to the present",
		func(f Facts) bool { return f.Clonable && f.Conf.Upstream == "" && f.unreplayedFork() != 0 },
		func(f Facts) (Action, string) {
			return TrimWAL{f.Epoch, f.PG.EndTimeline, f.unreplayedFork()},
				fmt.Sprintf("timeline %d ends at %s here, but %s left it at %s: "+
					"restarting to set the rest aside before it is replayed", f.PG.EndTimeline, f.PG.End,
					f.holderName(), f.unreplayedFork())
		},
	),
	rule(
		"R295", "a relay was promoted by hand",
		"its cascading standbys have followed it onto a timeline that is not the group's",
		Facts.followedPromotedRelay,
		func(f Facts) (Action, string) {
			return Configure{f.Conf.Detached()},
				fmt.Sprintf("timeline %d is not of the primary's history: leaving %s", f.PG.Timeline, f.upstreamName())
		},
	),
	rule(
		"R297", "follows a primary that lacks some of its WAL",
		"a server that was killed while it started can have WAL behind its shutdown record; "+
			"PostgreSQL would try to follow for ever",
		func(f Facts) bool {
			return f.CanFollow && f.Conf.Upstream != "" && !f.PG.Streaming && f.Relation == Diverged
		},
		func(f Facts) (Action, string) {
			return Configure{f.Conf.Detached()},
				fmt.Sprintf("timeline %d stands at %s here, but the primary left it at %s: leaving %s, to be rewound",
					f.PG.Timeline, f.PG.LSN, f.Fork, f.upstreamName())
		},
	),
	rule(
		"R300", "detach from a former primary",
		"its position is compared with the new one's once nothing more arrives, "+
			"and that server may come back on another timeline",
		Facts.followsEndedEpoch,
		func(f Facts) (Action, string) {
			return Configure{f.Conf.Detached()},
				fmt.Sprintf("epoch %s ended: leaving %s", f.Conf.Epoch, f.State.Name(f.Conf.Upstream))
		},
	),
	rule(
		"R301", "a delayed standby replays what it has",
		"PostgreSQL streams only after that; settings, a shorter delay among them, do not wait so long",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.isDelayedAndReplaying() },
		func(f Facts) (Action, string) {
			if c := f.delayedStandbyConf(); !f.Conf.Equal(c) {
				return Configure{c}, "applying the settings while replay is delayed"
			}
			return nil, fmt.Sprintf(
				"replaying with recovery_min_apply_delay, at %s of %s; it follows the primary after that", f.PG.LSN,
				f.PG.End)
		},
	),
	rule(
		"R302", "waiting for the end of replay", "",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && !f.PG.ReplayComplete },
		func(f Facts) (Action, string) {
			if f.PG.ReplayObstacle != "" {
				return nil, fmt.Sprintf("replay stands at %s: %s; it streams again after that",
					f.PG.LSN, f.PG.ReplayObstacle)
			}
			return nil, fmt.Sprintf("replaying, at %s", f.PG.LSN)
		},
	).withInterval(50 * time.Millisecond),
	rule(
		"R310", "foreign timeline", "equal timeline numbers can hide different histories: only a clone is safe",
		func(f Facts) bool { return f.Clonable && f.Conf.Upstream == "" && f.Relation == Foreign },
		func(f Facts) (Action, string) {
			from := f.cloneSource()
			return Clone{from, f.Epoch},
				fmt.Sprintf("timeline %d here was made by epoch %s, another history than the primary's: "+
					"cloning from %s, the old directory is set aside", f.PG.Timeline, f.Local.LineageOf(f.PG.Timeline),
					f.State.Name(from))
		},
	),
	rule(
		"R312", "diverged", "WAL that only this node has is set aside, then rewound",
		func(f Facts) bool { return f.Clonable && f.Conf.Upstream == "" && f.Relation == Diverged },
		func(f Facts) (Action, string) {
			return Rewind{f.Group.Lease.Holder, f.Epoch, f.Fork},
				fmt.Sprintf("timeline %d stands at %s here, but %s left it at %s and is on timeline %d: rewinding, "+
					"the later WAL is set aside first", f.PG.Timeline, f.PG.LSN, f.holderName(),
					f.Fork, f.LastGrant.Timeline)
		},
	),
	rule(
		"R314", "diverged, primary not open yet", "",
		func(f Facts) bool { return f.CanFollow && f.Conf.Upstream == "" && f.Relation != Follows },
		func(f Facts) (Action, string) {
			return nil, fmt.Sprintf("%s from %s; waiting until it is open",
				f.Relation, f.holderName())
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R320", "the primary no longer has the WAL needed",
		"this node's WAL is a prefix of the primary's, so a clone loses nothing; the archive is asked first",
		func(f Facts) bool {
			return f.Clonable && f.PG.WALRemoved && !f.PG.Streaming && !f.needsArchiveWAL() && f.activeRelay() == "" &&
				!f.Group.ArchiveOnly(f.Node)
		},
		func(f Facts) (Action, string) {
			from := f.cloneSource()
			return Clone{from, f.Epoch}, fmt.Sprintf("%s has removed the WAL this node needs: cloning from %s",
				f.holderName(), f.State.Name(from))
		},
	),
	rule(
		"R330", "follow", "",
		func(f Facts) bool { return f.CanFollow && !f.Conf.Equal(f.wantStandbyConf()) },
		func(f Facts) (Action, string) {
			return Configure{f.wantStandbyConf()}, fmt.Sprintf("following %s, epoch %s: %s",
				f.holderName(), f.Epoch, f.confText(f.wantStandbyConf()))
		},
	),
	rule(
		"R332", "waits for an abandoned timeline",
		"a running standby that has seen a timeline's history file follows only descendants of that timeline",
		func(f Facts) bool {
			return f.CanFollow && f.Relation == Follows && f.PG.AbandonedTimeline != 0 &&
				(f.PG.Stuck || f.Conf.NoStream && f.ReplayStalledFor >= stalledAfter)
		},
		func(f Facts) (Action, string) {
			return StopPG{}, fmt.Sprintf("timeline %d was abandoned: restarting to follow timeline %d of %s",
				f.PG.AbandonedTimeline, f.LastGrant.Timeline, f.holderName())
		},
	),
	rule(
		"R335", "slots on a standby",
		"members that cascade from it need one; those of a former primary would keep WAL for ever",
		func(f Facts) bool {
			return f.CanFollow && f.PG.SlotsWrong && (f.PG.Streaming || f.Conf.FetchFromArchive)
		},
		fixed(ReconcileSlots{}, "keeping slots only for the members that cascade from this node"),
	),
	rule(
		"R337", "copy logical slots", "before PostgreSQL 17 a server reads slots at its start only",
		func(f Facts) bool { return f.CanFollow && f.PG.Streaming && f.PG.CopySlots },
		func(f Facts) (Action, string) {
			return StopPG{}, fmt.Sprintf("restarting to take over logical slots of %s",
				f.holderName())
		},
	),
	rule(
		"R338", "the end of a trial", "some settings change by a restart only",
		func(f Facts) bool { return f.CanFollow && (f.PG.Streaming || f.Conf.NoStream) && f.RunsExpiredTrial },
		fixed(StopPG{}, "restarting without the settings whose trial has ended"),
	),
	rule(
		"R340", "standby", "",
		func(f Facts) bool { return f.CanFollow && f.PG.Streaming },
		func(f Facts) (Action, string) {
			return nil, fmt.Sprintf("streaming from %s, epoch %s, timeline %d, at %s",
				f.upstreamName(), f.Epoch, f.PG.Timeline, f.PG.LSN)
		},
	),
	rule(
		"R345", "archive-only standby", "by the tag nostream",
		func(f Facts) bool { return f.CanFollow && f.Conf.NoStream },
		func(f Facts) (Action, string) {
			if failure := f.archiveFailure(); failure.Code != "" {
				return nil, f.Describe.Text(failure)
			}
			return nil, fmt.Sprintf("replaying WAL from the archive, epoch %s, timeline %d, at %s",
				f.Epoch, f.PG.Timeline, f.PG.LSN)
		},
	),
	rule(
		"R350", "standby that does not stream", "",
		func(f Facts) bool { return f.CanFollow },
		func(f Facts) (Action, string) {
			text := fmt.Sprintf("connecting to %s, epoch %s, at %s", f.upstreamName(), f.Epoch, f.PG.LSN)
			if f.PG.UpstreamRefusal != "" {
				text += ": " + f.PG.UpstreamRefusal
			}
			if f.Conf.FetchFromArchive {
				text += "; getting the WAL it has removed from the archive"
			}
			return nil, text
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R900", "no primary", "",
		always,
		func(f Facts) (Action, string) {
			text := fmt.Sprintf("standing at timeline %d, %s; group %d has no primary to follow: %s",
				f.PG.Timeline, f.PG.LSN, f.Group.ID, f.leaseText())
			if f.Local.IsOlderCopy {
				text += "; the data directory here is an older copy than the one before: put that back, " +
					"if it is there, as it may have commits that no other member has"
			}
			return nil, text
		},
	),
}
