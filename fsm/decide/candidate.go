package decide

import (
	"slices"

	"matriarch/fsm"
)

// The candidate of a switchover closes its configuration while the primary shuts down. It then takes part in the
// election, and is promoted, without a reload. Each of these steps has a condition of its own. If one does not hold,
// the candidate reloads as in a failover.

// shouldAwaitPromotion reports whether this standby should have the configuration Conf.AwaitsPromotion.
func (f Facts) shouldAwaitPromotion() bool {
	return f.Group.Op.IsDemoting(f.Epoch) && f.Group.Op.To == f.Self && f.needsNoPromotionConf()
}

// needsNoPromotionConf reports whether the group is free of everything that a server must configure before its
// promotion. Commits that need no standby must not wait, copies of logical slots must no longer be synchronized, and
// cascading standbys must not receive a timeline that is not recorded.
func (f Facts) needsNoPromotionConf() bool {
	cascadesFromHere := func(n fsm.Node) bool { return f.State.EffectiveTags(n).ReplicateFrom == f.Node.Name }
	return f.Group.Sync.Target().K > 0 && !KeepsSlotCopies(f.State, f.Group) &&
		!slices.ContainsFunc(f.State.Members(f.Group.ID), cascadesFromHere)
}

// MayKeepUpstream reports whether a standby with this configuration can take part in an election of the group without
// clearing primary_conninfo. Its primary has released the lease after a clean shutdown, so it will commit nothing more.
func (c Conf) MayKeepUpstream(g fsm.Group) bool {
	return c.AwaitsPromotion && g.Shutdown != nil && g.Shutdown.Epoch == c.Epoch
}

// isPreparedForPromotion reports whether the lease holder can be promoted with its present configuration. It has then
// replayed all the WAL with which it was elected. No more can arrive, although its walreceiver keeps trying.
func (f Facts) isPreparedForPromotion() bool {
	return f.Conf.MayKeepUpstream(f.Group) && f.needsNoPromotionConf() && !f.PG.SlotsOutdated &&
		f.LastGrant.ElectedLSN != 0 && !f.replayMissedElectedLSN() && len(ReservedTimelines(f.Group)) == 0
}

// hasReplayedAllWAL reports whether the lease holder's replay is complete.
func (f Facts) hasReplayedAllWAL() bool { return f.PG.ReplayComplete || f.isPreparedForPromotion() }
