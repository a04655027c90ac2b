package decide

import (
	"time"

	"matriarch/fsm"
)

// promotionRules apply to a standby that has been granted the lease, until it is promoted. The standby was elected for
// the WAL on its disk, so it first replays all of that WAL.
var promotionRules = []NodeRule{
	rule(
		"R185", "settings of a primary before the end of replay",
		"with them replay has no delay, and waits for no reader",
		func(f Facts) bool { return f.isReplayingForPromotion() && !f.Conf.Equal(f.wantPrimaryConf()) },
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantPrimaryConf()},
				because("replaying_without_delay", f.Epoch, f.PG.LSN, f.LastGrant.ElectedLSN)
		},
	),
	rule(
		"R187", "replay is blocked before the promotion",
		"clients wait for a primary: Matriarch ends whatever blocks replay",
		func(f Facts) bool { return f.isReplayingForPromotion() && f.PG.ReplayObstacle != "" },
		func(f Facts) (Action, fsm.Reason) {
			return UnblockReplay{}, because("unblocking_replay", f.Epoch, f.PG.LSN, f.LastGrant.ElectedLSN,
				f.PG.ReplayObstacle)
		},
	).withInterval(20 * time.Millisecond),
	rule(
		"R190", "replaying before the promotion", "the end of its WAL must be known before a new timeline begins",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary && !f.PG.ReplayComplete },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("replaying_for_promotion", f.Epoch, f.PG.LSN)
		},
	).withInterval(20 * time.Millisecond),
	rule(
		"R192", "replay ended elsewhere",
		"it was elected for the WAL it had on disk: without that WAL it may lack acknowledged commits",
		func(f Facts) bool {
			return f.HoldsValidLease && !f.Primary && f.StateIsFresh && f.replayMissedElectedLSN()
		},
		func(f Facts) (Action, fsm.Reason) {
			return DeclineGrant{f.Epoch, f.LastGrant.ElectedLSN, f.LastGrant.From},
				because("declining_grant", f.Epoch, f.LastGrant.ElectedLSN, f.PG.LSN, f.PG.Timeline)
		},
	),
	rule(
		"R195", "bound by its pledge", "a primary without a majority relies on the pledge, whatever the state says now",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary && f.PledgeLeft > 0 },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("bound_by_pledge", f.Epoch, round(f.PledgeLeft))
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R200", "promote", "this node holds the lease and its first keepalive was answered",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary && f.LeaseLeft > 0 },
		func(f Facts) (Action, fsm.Reason) {
			return Promote{f.Epoch, f.PG.Timeline, f.wantPrimaryConf(), !f.commitsMayNotWait()},
				because("promoting", f.Epoch, round(f.LeaseLeft), f.PG.LSN)
		},
	),
	rule(
		"R205", "waiting for the first answered keepalive", "a new grant is not valid until then",
		func(f Facts) bool { return f.HoldsValidLease && !f.Primary },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_first_keepalive", f.Epoch)
		},
	).withInterval(20 * time.Millisecond),
}
