package decide

import "matriarch/fsm"

// FollowedPrimary names the primary that a standby's postmaster has last followed directly. It is zero if there is
// none, or if the standby may have an unrecorded timeline from another source.
//
// The value outlasts a disconnection, but not the postmaster, because a restart can hide a manual promotion.
type FollowedPrimary struct {
	Node       fsm.NodeID
	Epoch      fsm.Epoch // Epoch is the epoch in the standby's configuration, which may have ended since.
	Postmaster int       // Postmaster is the process id of the standby's postmaster.
}

// Update returns the value that results from a new view. It does not read v.Followed.
func (last FollowedPrimary) Update(v View) FollowedPrimary {
	current := FollowedPrimary{Node: v.Conf.Upstream, Epoch: v.Conf.Epoch, Postmaster: v.Sentinel.Postmaster}
	if current.Node == "" && current.Postmaster == last.Postmaster {
		return last
	}
	isDirect := current.Node != "" && v.Conf.Via == "" && !v.Conf.NoStream
	// A server that the sentinel has started gets an upstream only after the agent has checked its history. Any other
	// server may have been promoted manually before its start.
	hasKnownHistory := !v.Sentinel.Adopted || v.PG.InRecovery && v.Local.hasRecordOf(v.PG.Timeline)
	if isDirect && (current == last || hasKnownHistory) {
		return current
	}
	return FollowedPrimary{}
}

// missedPromotion returns the promotion that created the standby's timeline, if the standby has followed its primary
// onto that timeline without a record of it. Every epoch since the followed one must have been a promotion of that same
// primary. No other server can then have sent a timeline of that number, because the walreceiver accepts only that
// server, and only as a primary.
func (f Facts) missedPromotion() (promotion fsm.Grant, isMissed bool) {
	if !f.PG.InRecovery || f.Local.hasRecordOf(f.PG.Timeline) {
		return fsm.Grant{}, false
	}
	promotion, _ = f.Group.GrantOf(f.PG.Timeline)
	epoch := promotion.Epoch
	for _, grant := range f.Group.Ancestry(promotion) {
		if grant.Holder != f.Followed.Node || grant.Epoch != epoch {
			break
		}
		if epoch == f.Followed.Epoch {
			return promotion, grant.Timeline != promotion.Timeline
		}
		epoch.N--
	}
	return fsm.Grant{}, false
}
