package decide

import (
	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// replaceInheritedSync returns the first synchronous set of a group that was taken over from Patroni. The boolean is
// false while commits still depend on standbys that stream under Patroni's names. A group that is not strict stops
// waiting once too few standbys are left.
func (f Facts) replaceInheritedSync() (fsm.SyncSet, fsm.Reason, bool) {
	var adopted []fsm.NodeID
	awaited := 0
	for _, s := range f.PG.Senders {
		_, hasFormerName := f.Group.InheritedSync.Names[s.Node]
		switch {
		case s.Streaming && f.exclusionReason(f.State.Nodes[s.Node]).IsZero():
			adopted = append(adopted, s.Node)
		case !s.Streaming && hasFormerName && s.MissingFor < max(f.Settings.DegradeAfter, minFollowTimeout):
			awaited++
		}
	}
	k := f.Group.InheritedSync.K
	if f.Group.Mode == fsm.Off {
		k, adopted = 0, nil
	}
	set := f.syncSetOf(adopted)
	isDue := len(adopted) >= k || !f.Group.Strict && awaited == 0
	return set, fsm.ReasonSyncInherited.With(coded.Quorum(set.K), f.nameList(set.S)),
		isDue && f.Group.IsSyncEstablished()
}

// streamsUnderPatroniName reports whether this standby streams from the current primary with Patroni's settings, and
// has a proven history. Such a standby need not be detached first, which would block synchronous commits.
func (f Facts) streamsUnderPatroniName() bool {
	return f.State.Cluster.Takeover.Stage == fsm.TakeoverAdopting && f.Conf.Epoch.IsZero() && f.PG.Streaming &&
		f.CanFollow && f.Conf.Upstream == f.Group.Lease.Holder && f.Local.LineageOf(f.PG.Timeline) == f.Epoch
}
