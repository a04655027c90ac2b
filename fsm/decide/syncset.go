package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

const (
	// AttachTimeout is how long a new primary waits for a missing synchronous standby after a switchover or restart.
	// The standby is then removed from the synchronous standby set.
	AttachTimeout = time.Second
	// minFollowTimeout is the least time that a standby gets to connect after a failover or a takeover.
	minFollowTimeout = 2 * time.Second
	// maxJoinDelay is the longest that a standby may leave WAL unacknowledged, and still join the set.
	maxJoinDelay = time.Second
	// maxSyncLag is the most replication lag, in bytes, with which a standby may join the synchronous standby set.
	maxSyncLag = 16 << 20
)

// MaxSyncDelay returns for how long a connected standby may acknowledge no further WAL before it stops being
// synchronous. Such a standby is probably hung, so it gets as much time as a hung primary.
func MaxSyncDelay(s fsm.Settings) time.Duration {
	return max(s.UnhealthyAfter, s.DegradeAfter, s.ToleratedSilence()+silenceMargin)
}

// InitialSyncSet returns the first synchronous standby set of a new primary. The set normally consists of the
// followers, which are the standbys that can stream from the new primary immediately. If they are fewer than
// minStandbys, the set consists of all candidates instead, and commits wait until enough of them have connected.
func InitialSyncSet(g fsm.Group, minStandbys int, followers, candidates []fsm.NodeID) fsm.SyncSet {
	switch k := g.RequiredStandbys(); {
	case g.Mode == fsm.Off, g.InheritedSync != nil:
		return fsm.SyncSet{}
	case len(followers) < minStandbys:
		return fsm.NewSyncSet(minStandbys, candidates...)
	case len(followers) == 0:
		return fsm.SyncSet{}
	default:
		return fsm.NewSyncSet(min(k, len(followers)), followers...)
	}
}

func (f GroupFacts) initialSyncSetOf(winner fsm.NodeID, followers []fsm.NodeID) fsm.SyncSet {
	candidates := f.State.SyncCandidates(f.Group.ID, winner)
	minStandbys := f.State.MinStandbys(f.Group, winner)
	if mayAwaitRelink(f.State, f.Group) && len(candidates) > 0 {
		minStandbys = max(minStandbys, 1)
	}
	return InitialSyncSet(f.Group, minStandbys, followers, candidates)
}

// minStandbys returns the least number of standbys that the commits of the group's lease holder must wait for.
func (f Facts) minStandbys() int { return f.State.MinStandbys(f.Group, f.Group.Lease.Holder) }

// nextSyncChange returns the synchronous standby set that the primary should propose next, and the reason. The boolean
// is false if no change is needed. The result may be an intermediate set, because it is unsafe to change the list of
// standbys and the number of required acknowledgments in one step.
func (f Facts) nextSyncChange() (fsm.SyncSet, fsm.Reason, bool) {
	if f.Group.InheritedSync != nil {
		return f.replaceInheritedSync()
	}
	p, why, ok := f.targetSyncChange()
	if !ok {
		return p, why, ok
	}
	t := f.Group.Sync.Target()
	isStandby := func(id fsm.NodeID) bool { return id != f.Self && f.State.IsMember(id, f.Group.ID) }
	via := f.Group.NextSyncSetTowards(p, isStandby)
	if !via.Equal(p) {
		why = fsm.ReasonSyncStep.With(coded.Quorum(via.K), f.nameList(via.S), why)
	}
	return via, why, !via.Equal(t)
}

// targetSyncChange returns the synchronous standby set after the most urgent change, and the reason. The boolean is
// false if no change is needed. Removing a standby comes first, then adjusting the number of required acknowledgments,
// then adding a streaming standby.
func (f Facts) targetSyncChange() (fsm.SyncSet, fsm.Reason, bool) {
	target := f.Group.Sync.Target()
	if f.Group.Mode == fsm.Off {
		return fsm.SyncSet{}, fsm.ReasonSyncOff.With(coded.Quorum(target.K), f.nameList(target.S)), target.K > 0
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
		return p, fsm.ReasonSyncCount.With(coded.Quorum(p.K), f.nameList(p.S), coded.AsFormer(target.K),
			f.Group.Replication()), true
	}
	waits := f.countUsableStandbys(target.S) < min(target.K, f.minStandbys())
	isChanging := f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()
	if !waits && isChanging && !f.waitsForSlowStandby(target) {
		return fsm.SyncSet{}, fsm.Reason{}, false // Another standby would restart a change that is about to end.
	}
	for _, s := range f.PG.Senders {
		n, member := f.State.Nodes[s.Node]
		keepsUp := s.Streaming && s.Lag <= maxJoinLag(f.Group) && (waits || s.BehindFor < maxJoinDelay)
		if member && keepsUp && !target.Has(s.Node) && f.exclusionReason(n).IsZero() {
			return f.syncSetOf(append([]fsm.NodeID{s.Node}, target.S...)),
				fsm.ReasonSyncJoin.With(n.Name, s.Lag), true
		}
	}
	return fsm.SyncSet{}, fsm.Reason{}, false
}

// waitsForSlowStandby reports whether commits under a set need a standby that is connected, but has been behind for
// some time.
func (f Facts) waitsForSlowStandby(set fsm.SyncSet) bool {
	isSlow := func(id fsm.NodeID) bool {
		s := f.senderOf(id)
		return s.CatchingUp || s.Streaming && s.BehindFor >= maxJoinDelay
	}
	others := slices.DeleteFunc(slices.Clone(set.S), isSlow)
	return len(others) < min(set.K, len(set.S))
}

// commitsMayNotWait reports whether commits may still return without waiting, although the newest synchronous standby
// set requires standbys. Backends wait only after the checkpointer has seen a non-empty synchronous_standby_names, and
// a long checkpoint delays the checkpointer's reload. Matriarch starts every server with a non-empty value
// (design/elections.md#changing-the-set), so the value can have been empty only:
//
//   - while the server was open with a set that requires no standby, which stays in force until another is confirmed;
//   - while the setting was overridden;
//   - before the server was adopted;
//   - under an earlier lease whose set required no standby, and under which the server was not promoted.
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

// hasAsyncSet reports whether commits may return without waiting for a standby, because one of the synchronous standby
// sets in force requires no acknowledgment.
func (f Facts) hasAsyncSet() bool {
	return slices.ContainsFunc(f.Group.Sync.Sets, func(p fsm.SyncSet) bool { return p.K == 0 })
}

// hadEarlierGrant reports whether this node has held an earlier lease since the group's last completed promotion.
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

// syncSetOf returns the synchronous standby set with the given standbys. The set requires synchronous_node_count
// acknowledgments. With fewer standbys it requires fewer, down to the group's minimum.
func (f Facts) syncSetOf(standbys []fsm.NodeID) fsm.SyncSet {
	k := min(f.Group.RequiredStandbys(), len(standbys))
	return fsm.NewSyncSet(max(k, f.minStandbys()), standbys...)
}

// removalReason says why a member should leave the synchronous standby set. The result is zero if the member may stay.
func (f Facts) removalReason(id fsm.NodeID) fsm.Reason {
	n, member := f.State.Nodes[id]
	if !member {
		return fsm.ReasonNotMember.With()
	}
	if why := f.exclusionReason(n).Or(f.absenceReason(id)); !why.IsZero() {
		return why
	}
	if s := f.senderOf(id); f.isConnected(s) && f.Group.SyncLag > 0 && s.Lag > f.Group.SyncLag {
		return fsm.ReasonStandbyLags.With(s.Lag, coded.AsExpected(f.Group.SyncLag))
	}
	return fsm.Reason{}
}

// absenceReason says that a standby has been missing or has stood still for too long. Otherwise the result is zero.
func (f Facts) absenceReason(id fsm.NodeID) fsm.Reason {
	timeout := f.Settings.DegradeAfter
	if f.Group.Op.IsIrreversible() || f.Group.IsOpen() && !f.Group.IsSyncEstablished() {
		timeout = min(timeout, AttachTimeout) // Clients are waiting for this standby.
	} else if !f.Group.IsOpen() {
		timeout = max(timeout, minFollowTimeout)
	}
	s, report := f.senderOf(id), f.State.Nodes[id].Report
	// One flush can take longer than MaxSyncDelay. Only the standby's own node can see that its disk still works.
	isWaitingForDisk := report.Conditions.Has(fsm.DiskSlow) && !report.IsUnhealthy() && !s.IsNodeMissing
	switch {
	case s.Node == "", !f.isConnected(s) && f.awaitsRelink(s):
	case !f.isConnected(s) && s.MissingFor >= timeout:
		return fsm.ReasonStandbyMissing.With(s.MissingFor.Round(100 * time.Millisecond))
	case s.StalledFor >= MaxSyncDelay(f.Settings) && !isWaitingForDisk:
		return fsm.ReasonStandbyBehind.With(s.StalledFor.Round(100 * time.Millisecond))
	}
	return fsm.Reason{}
}

// senderOf returns what the primary has observed about a standby, or the zero Sender.
func (f Facts) senderOf(id fsm.NodeID) Sender {
	if i := slices.IndexFunc(f.PG.Senders, func(s Sender) bool { return s.Node == id }); i >= 0 {
		return f.PG.Senders[i]
	}
	return Sender{}
}

// isConnected reports whether a standby streams or catches up. A new primary does not wait for a standby to catch up,
// because the group would be unavailable meanwhile.
func (f Facts) isConnected(s Sender) bool {
	return s.Streaming || s.CatchingUp && f.Group.IsSyncEstablished()
}

// exclusionReason says why a member should not be a synchronous standby, even if it streams. The result is zero if
// there is no such reason. A standby with recovery_min_apply_delay is excluded if enough other standbys are available.
// Otherwise it could be the only standby with the last commits, and a failover would have to promote it despite its
// delay.
func (f Facts) exclusionReason(n fsm.Node) fsm.Reason {
	switch {
	case f.State.EffectiveTags(n).NoSync:
		return fsm.ReasonNoSyncTag.With()
	case n.Report.Cascades:
		return fsm.ReasonCascades.With(f.State.EffectiveTags(n).ReplicateFrom)
	case !f.hasEnoughBetterRankedStandbys(n):
		return fsm.Reason{}
	case n.Report.Delay != "":
		return fsm.ReasonDelayed.With()
	}
	return fsm.ReasonPrimaryZone.With()
}

// hasEnoughBetterRankedStandbys reports whether the synchronous standby set can do without the standby n. That is so if
// at least synchronous_node_count streaming members of the set are preferred to n by their replay delay and zone.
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

// syncRank rates a standby for the synchronous standby set. The lowest rank is best. A standby in the primary's zone
// gets a penalty if other zones are preferred, and a standby with recovery_min_apply_delay gets a larger penalty.
func (f Facts) syncRank(n fsm.Node) (rank int) {
	if n.Report.Delay != "" {
		rank += 2
	}
	if InPrimaryZone(f.State, f.Self, n) {
		rank++
	}
	return rank
}

// mayRemoveStandby reports whether a standby may be removed from the synchronous standby set. That requires as
// many other streaming standbys in the set as the group's minimum.
func (f Facts) mayRemoveStandby(target fsm.SyncSet, id fsm.NodeID) bool {
	return f.countUsableStandbys(without(target.S, id)) >= f.minStandbys()
}

// countUsableStandbys counts the given members that are streaming and have no reason to leave the synchronous standby
// set.
func (f Facts) countUsableStandbys(ids []fsm.NodeID) (n int) {
	for _, s := range f.PG.Senders {
		if s.Streaming && slices.Contains(ids, s.Node) && f.removalReason(s.Node).IsZero() {
			n++
		}
	}
	return n
}

// maxJoinLag returns the most lag, in bytes, with which a standby may join the synchronous standby set. It is at most
// half the lag at which a standby is removed, so that membership does not flap.
func maxJoinLag(g fsm.Group) int64 {
	if g.SyncLag > 0 {
		return min(maxSyncLag, g.SyncLag/2)
	}
	return maxSyncLag
}

func without(ids []fsm.NodeID, id fsm.NodeID) []fsm.NodeID {
	return slices.DeleteFunc(slices.Clone(ids), func(x fsm.NodeID) bool { return x == id })
}
