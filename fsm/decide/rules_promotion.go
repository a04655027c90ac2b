package decide

import (
	"time"

	"matriarch/fsm"
)

// promotionRules apply to a standby that has been granted the lease, until it is promoted. The standby was elected for
// the WAL on its disk, so it first replays all of that WAL.
var promotionRules = []NodeRule{
	rule(
		"R185", "apply the primary's configuration before promotion",
		"with this configuration, replay has no delay and does not wait for queries",
		func(f Facts) bool { return f.isReplayingForPromotion() && !f.Conf.Equal(f.wantPrimaryConf()) },
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantPrimaryConf()},
				because("replaying_without_delay", f.Epoch, f.PG.LSN, f.LastGrant.ElectedLSN)
		},
	),
	rule(
		"R187", "unblock replay before promotion",
		"clients are waiting for a primary, so Matriarch removes whatever blocks replay",
		func(f Facts) bool { return f.isReplayingForPromotion() && f.PG.ReplayObstacle != "" },
		func(f Facts) (Action, fsm.Reason) {
			return UnblockReplay{}, because("unblocking_replay", f.Epoch, f.PG.LSN, f.LastGrant.ElectedLSN,
				f.PG.ReplayObstacle)
		},
	).withInterval(20 * time.Millisecond),
	rule(
		"R190", "replay WAL before promotion", "the end of the WAL must be known before a new timeline starts",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary && !f.PG.ReplayComplete },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("replaying_for_promotion", f.Epoch, f.PG.LSN)
		},
	).withInterval(20 * time.Millisecond),
	rule(
		"R192", "replay did not reach the expected LSN",
		"the node was elected for the WAL on its disk, and may be missing acknowledged commits without that WAL",
		func(f Facts) bool {
			return f.HoldsValidLease && !f.Primary && f.StateIsFresh && f.replayMissedElectedLSN()
		},
		func(f Facts) (Action, fsm.Reason) {
			return DeclineGrant{f.Epoch, f.LastGrant.ElectedLSN, f.LastGrant.From},
				because("declining_grant", f.Epoch, f.LastGrant.ElectedLSN, f.PG.LSN, f.PG.Timeline)
		},
	),
	rule(
		"R195", "promotion delayed by a failsafe promise",
		"a primary in failsafe mode relies on this node's promise to remain a standby, even if the cluster state has "+
			"changed",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary && f.PledgeLeft > 0 },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("bound_by_pledge", f.Epoch, round(f.PledgeLeft))
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R200", "promote", "this node holds the lease, and the Raft leader has acknowledged its first renewal",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary && f.LeaseLeft > 0 },
		func(f Facts) (Action, fsm.Reason) {
			return Promote{f.Epoch, f.PG.Timeline, f.wantPrimaryConf(), !f.commitsMayNotWait()},
				because("promoting", f.Epoch, round(f.LeaseLeft), f.PG.LSN)
		},
	),
	rule(
		"R205", "waiting for the first lease renewal",
		"a new lease is not valid until the Raft leader has acknowledged a renewal",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_first_keepalive", f.Epoch)
		},
	).withInterval(20 * time.Millisecond),
}
