package decide

import "matriarch/fsm"

// FollowedPrimary names the primary from which a standby's postmaster has last received WAL directly. It is zero if
// there is none, or if the standby may have a timeline from another source.
//
// The value outlasts a disconnection, but not the postmaster: a standby that has run since then cannot have been
// promoted, so any new timeline on it has come from that primary.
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
	// An unrecorded timeline is from a manual promotion of this standby, unless the primary streams it.
	_, isRecorded := v.Local.Lineage[v.PG.Timeline]
	hasPrimaryHistory := v.PG.Reachable && v.PG.InRecovery && (isRecorded || v.PG.Streaming)
	if isDirect && (current == last || hasPrimaryHistory) {
		return current
	}
	return FollowedPrimary{}
}

// missedRestartOfUpstream reports whether the standby's primary was promoted again in the very next epoch, and may have
// sent its new timeline, of which the standby has no record. No other server can have sent a timeline of that number,
// because the walreceiver accepts only that server, and only as a primary.
func (f Facts) missedRestartOfUpstream() bool {
	nextEpoch := fsm.Epoch{Inc: f.Followed.Epoch.Inc, N: f.Followed.Epoch.N + 1}
	hasRestarted := f.CanFollow && f.Followed.Node == f.Group.Lease.Holder && f.Epoch == nextEpoch &&
		!f.LastGrant.ContinuesTimeline
	timeline := f.LastGrant.Timeline
	mayHaveTimeline := f.Conf.Upstream != "" || f.PG.Timeline == timeline || f.PG.EndTimeline == timeline
	_, isRecorded := f.Local.Lineage[timeline]
	return hasRestarted && mayHaveTimeline && !isRecorded
}
