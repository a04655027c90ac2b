package decide

import (
	"time"

	"matriarch/fsm"
)

// promotionRules apply to a standby that has been granted the lease, until it is promoted. The standby was elected for
// the WAL on its disk, so it first replays all of that WAL.
var promotionRules = []NodeRule{
	{
		ID: "R185", Name: "apply the primary's configuration before promotion",
		Why:  "with this configuration, replay has no delay and does not wait for queries",
		When: func(f Facts) bool { return f.isReplayingForPromotion() && !f.Conf.Equal(f.wantPrimaryConf()) },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantPrimaryConf()},
				becausef("elected primary for lease epoch %s: replaying WAL without delay before promotion, at %s of "+
					"%s", f.Epoch, f.PG.LSN, f.LastGrant.ElectedLSN)
		},
	},
	{
		ID: "R187", Name: "unblock replay before promotion",
		Why:  "clients are waiting for a primary, so Matriarch removes whatever blocks replay",
		When: func(f Facts) bool { return f.isReplayingForPromotion() && f.PG.ReplayObstacle != "" },
		Then: func(f Facts) (Action, fsm.Reason) {
			return UnblockReplay{}, becausef("elected primary for lease epoch %s, but replay is blocked at %s of %s: "+
				"%s; unblocking replay", f.Epoch, f.PG.LSN, f.LastGrant.ElectedLSN, f.PG.ReplayObstacle)
		},
		Interval: 20 * time.Millisecond,
	},
	{
		ID: "R190", Name: "replay WAL before promotion",
		Why:  "the end of the WAL must be known before a new timeline starts",
		When: func(f Facts) bool { return f.HoldsValidLease && !f.Primary && !f.hasReplayedAllWAL() },
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("elected primary for lease epoch %s: replaying WAL before promotion, at %s", f.Epoch,
				f.PG.LSN)
		},
		Interval: 20 * time.Millisecond,
	},
	{
		ID: "R192", Name: "replay did not reach the expected LSN",
		Why: "the node was elected for the WAL on its disk, and may be missing acknowledged commits without that WAL",
		When: func(f Facts) bool {
			return f.HoldsValidLease && !f.Primary && f.StateIsFresh && f.replayMissedElectedLSN()
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return DeclineGrant{f.Epoch, f.LastGrant.ElectedLSN, f.LastGrant.From},
				becausef("elected primary for lease epoch %s with WAL up to %s, but replay ended at %s on timeline "+
					"%d: releasing the lease", f.Epoch, f.LastGrant.ElectedLSN, f.PG.LSN, f.PG.Timeline)
		},
	},
	{
		ID: "R195", Name: "promotion delayed by a failsafe promise",
		Why: "a primary in failsafe mode relies on this node's promise to remain a standby, even if the cluster " +
			"state has changed",
		When: func(f Facts) bool { return f.HoldsValidLease && !f.Primary && f.PledgeLeft > 0 },
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("elected primary for lease epoch %s, but the former primary may still be running in "+
				"failsafe mode: promotion waits for another %s", f.Epoch, formatRounded(f.PledgeLeft))
		},
		Interval: 100 * time.Millisecond,
	},
	{
		ID: "R200", Name: "promote",
		Why:  "this node holds the lease, and the Raft leader has acknowledged its first renewal",
		When: func(f Facts) bool { return f.HoldsValidLease && !f.Primary && f.LeaseLeft > 0 },
		Then: func(f Facts) (Action, fsm.Reason) {
			isPrepared := f.isPreparedForPromotion()
			return Promote{f.Epoch, f.PG.Timeline, f.wantPrimaryConf(), !f.commitsMayNotWait(), isPrepared},
				becausef("this node holds the lease of epoch %s (valid for %s): promoting at LSN %s", f.Epoch,
					formatRounded(f.LeaseLeft), f.PG.LSN)
		},
	},
	{
		ID: "R205", Name: "waiting for the first lease renewal",
		Why:  "a new lease is not valid until the Raft leader has acknowledged a renewal",
		When: func(f Facts) bool { return f.HoldsValidLease && !f.Primary },
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("elected primary for lease epoch %s: waiting for the Raft leader to acknowledge the "+
				"first lease renewal", f.Epoch)
		},
		Interval: 20 * time.Millisecond,
	},
}
