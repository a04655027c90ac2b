package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

const (
	// AttachTimeout is how long a planned holder waits for its first synchronous commit before the group degrades.
	AttachTimeout = time.Second
	// maxSyncLag keeps a standby out of the synchronous set until it has nearly caught up.
	maxSyncLag = 16 << 20
)

// InitialSyncSet chooses the synchronous pair of a new holder: K of the members that can follow it at once. A strict group
// with too few of them names all members that might connect, and its commits wait until K have.
func InitialSyncSet(g fsm.Group, followers, all []fsm.NodeID) fsm.SyncSet {
	switch k := g.RequiredStandbys(); {
	case g.Mode == fsm.Off:
		return fsm.SyncSet{}
	case g.IsStrict() && len(followers) < k:
		return fsm.NewSyncSet(k, all...)
	case len(followers) == 0:
		return fsm.SyncSet{}
	default:
		return fsm.NewSyncSet(min(k, len(followers)), followers...)
	}
}

// nextSyncChange returns the pair that the primary should propose next, if any. K and a member never change in the same
// step.
func (f Facts) nextSyncChange() (fsm.SyncSet, fsm.Reason, bool) {
	p, why, ok := f.targetSyncChange()
	if !ok {
		return p, why, ok
	}
	t := f.Group.Sync.Target()
	isStandby := func(id fsm.NodeID) bool { return id != f.Self && f.State.IsMember(id, f.Group.ID) }
	via := f.Group.NextSyncSetTowards(p, isStandby)
	if !via.Equal(p) {
		why = fsm.ReasonSyncStep.With(via.K, f.nameList(via.S), why)
	}
	return via, why, !via.Equal(t)
}

// targetSyncChange returns the next change of the synchronous set. First missing members leave, then K follows the
// settings, and then streaming members join.
func (f Facts) targetSyncChange() (fsm.SyncSet, fsm.Reason, bool) {
	target := f.Group.Sync.Target()
	if f.Group.Mode == fsm.Off {
		return fsm.SyncSet{}, fsm.ReasonSyncOff.With(target.K, f.nameList(target.S)), target.K > 0
	}
	for _, id := range target.S {
		if why := f.removalReason(id); !why.IsZero() && f.mayRemoveStandby(target, id) {
			return f.syncSetOf(without(target.S, id)),
				fsm.ReasonSyncLeave.With(f.State.Name(id), why), true
		}
	}
	if target.K == 0 && !f.Group.IsSyncEstablished() {
		return fsm.SyncSet{}, fsm.Reason{}, false // See commitsMayNotWait.
	}
	if p := f.syncSetOf(target.S); p.K != target.K {
		return p, fsm.ReasonSyncCount.With(p.K, f.nameList(p.S), target.K, f.Group.Replication()), true
	}
	waits := f.Group.IsStrict() && f.countUsableStandbys(target.S) < target.K
	if !waits && (f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()) {
		return fsm.SyncSet{}, fsm.Reason{}, false
	}
	for _, s := range f.PG.Senders {
		n, member := f.State.Nodes[s.Node]
		if member && s.Streaming && !target.Has(s.Node) && f.exclusionReason(n).IsZero() && s.Lag <= f.maxJoinLag() {
			return f.syncSetOf(append([]fsm.NodeID{s.Node}, target.S...)),
				fsm.ReasonSyncJoin.With(n.Name, s.Lag), true
		}
	}
	return fsm.SyncSet{}, fsm.Reason{}, false
}

// commitsMayNotWait reports whether commits may still return at once, although the newest pair asks for standbys:
// backends wait only once the checkpointer has told them that there are names, and a long checkpoint keeps it from
// reading them. A server starts with a name (0020), so names were missing
//
//   - while it was open with a pair that needs no standby, which stays in force until another is confirmed;
//   - while the setting was overridden;
//   - before it was adopted;
//   - when it got an earlier Grant of that kind, and did not promote.
func (f Facts) commitsMayNotWait() bool {
	switch g := f.Group; {
	case g.Sync.Target().K == 0:
		return false
	case g.Sync.Overridden:
		return true
	case g.IsSyncEstablished():
		return f.hasAsyncSet()
	}
	return f.LastGrant.Timeline != 0 && f.LastGrant.Parent == f.LastGrant.Timeline ||
		f.hasAsyncSet() && f.hadEarlierGrant()
}

// hasAsyncSet reports whether a pair in force needs no standby.
func (f Facts) hasAsyncSet() bool {
	return slices.ContainsFunc(f.Group.Sync.Sets, func(p fsm.SyncSet) bool { return p.K == 0 })
}

// hadEarlierGrant reports whether this node had another grant since the group's last promotion.
func (f Facts) hadEarlierGrant() bool {
	before := f.Group.Grants[:max(len(f.Group.Grants)-1, 0)]
	for _, gr := range slices.Backward(before) {
		if gr.Timeline != 0 {
			break
		}
		if gr.Holder == f.Self {
			return true
		}
	}
	return false
}

// syncSetOf returns the pair for a set of standbys, with K as the settings require.
func (f Facts) syncSetOf(s []fsm.NodeID) fsm.SyncSet {
	k := f.Group.RequiredStandbys()
	if !f.Group.IsStrict() {
		k = min(k, len(s))
	}
	return fsm.NewSyncSet(k, s...)
}

// removalReason says why a member should leave the synchronous set, if it should.
func (f Facts) removalReason(id fsm.NodeID) fsm.Reason {
	patience := f.Settings.DegradeAfter
	if f.Group.Op.BlocksClients() || f.Group.IsOpen() && !f.Group.IsSyncEstablished() {
		patience = min(patience, AttachTimeout) // clients wait for it
	}
	n, member := f.State.Nodes[id]
	i := slices.IndexFunc(f.PG.Senders, func(s Sender) bool { return s.Node == id })
	switch {
	case !member:
		return fsm.ReasonNotMember.With()
	case !f.exclusionReason(n).IsZero():
		return f.exclusionReason(n)
	case i < 0:
		return fsm.Reason{}
	}
	switch s := f.PG.Senders[i]; {
	case !s.Streaming && s.Missing >= patience:
		return fsm.ReasonStandbyMissing.With(s.Missing.Round(100 * time.Millisecond))
	case s.Streaming && f.Group.SyncLag > 0 && s.Lag > f.Group.SyncLag:
		return fsm.ReasonStandbyLags.With(s.Lag, f.Group.SyncLag)
	}
	return fsm.Reason{}
}

// exclusionReason says why a streaming member should not be synchronous, if there is a reason. A delayed standby is
// synchronous only if too few others are: if it alone had the last commits, it would have to take over and lose its
// delay.
func (f Facts) exclusionReason(n fsm.Node) fsm.Reason {
	switch {
	case n.Tags.NoSync:
		return fsm.ReasonNoSyncTag.With()
	case n.Report.Cascades:
		return fsm.ReasonCascades.With(n.Tags.ReplicateFrom)
	case !f.hasEnoughBetterRankedStandbys(n):
		return fsm.Reason{}
	case n.Report.Delay != "":
		return fsm.ReasonDelayed.With()
	}
	return fsm.ReasonPrimaryZone.With()
}

// hasEnoughBetterRankedStandbys reports whether the synchronous set has enough streaming members that rank before a
// standby.
func (f Facts) hasEnoughBetterRankedStandbys(n fsm.Node) bool {
	rank := f.syncRank(n)
	if rank == 0 {
		return false
	}
	preferred := slices.DeleteFunc(slices.Clone(f.Group.Sync.Target().S), func(id fsm.NodeID) bool {
		return f.syncRank(f.State.Nodes[id]) >= rank
	})
	return f.countUsableStandbys(preferred) >= f.Group.RequiredStandbys()
}

// syncRank orders standbys for the synchronous set, lowest first. A delay weighs more than the zone (decision 84).
func (f Facts) syncRank(n fsm.Node) (rank int) {
	if n.Report.Delay != "" {
		rank += 2
	}
	if InPrimaryZone(f.State, f.Self, n) {
		rank++
	}
	return rank
}

// mayRemoveStandby keeps a strict group from removing a member before enough others stream.
func (f Facts) mayRemoveStandby(target fsm.SyncSet, id fsm.NodeID) bool {
	return !f.Group.IsStrict() || f.countUsableStandbys(without(target.S, id)) >= f.Group.RequiredStandbys()
}

// countUsableStandbys counts the members that stream and have no reason to leave.
func (f Facts) countUsableStandbys(ids []fsm.NodeID) (n int) {
	for _, s := range f.PG.Senders {
		if s.Streaming && slices.Contains(ids, s.Node) && f.removalReason(s.Node).IsZero() {
			n++
		}
	}
	return n
}

// maxJoinLag is well below the lag at which a member leaves, so that membership does not flap.
func (f Facts) maxJoinLag() int64 {
	if f.Group.SyncLag > 0 {
		return min(maxSyncLag, f.Group.SyncLag/2)
	}
	return maxSyncLag
}

func without(ids []fsm.NodeID, id fsm.NodeID) []fsm.NodeID {
	return slices.DeleteFunc(slices.Clone(ids), func(x fsm.NodeID) bool { return x == id })
}
