package decide

import (
	"math"
	"slices"
	"time"

	"matriarch/fsm"
)

// Facts extends a node's View with derived values that several of the node's rules need.
type Facts struct {
	View
	Node     fsm.Node
	Group    fsm.Group
	Settings fsm.Settings

	IsMember bool // The state lists this node.
	Removed  bool // The state or the Raft leader says that this node was removed.
	Running  bool // Some process of PostgreSQL is running.
	Primary  bool // PostgreSQL is writable.
	// HoldsValidLease means that the state has an unrevoked lease for this node and its present sentinel, and
	// that the node has not answered in a later election. That election relies on the node to write no more WAL.
	HoldsValidLease bool
	// NamedAsHolder means that the state has a lease for this node, whichever sentinel it was granted to.
	NamedAsHolder bool
	// MayRelease means that the lease was granted to this node's current sentinel, or to an earlier sentinel since the
	// host's last boot. Only then can the node know whether the lease's PostgreSQL is still running.
	MayRelease bool
	// StateIsStale means that this node has seen a newer epoch of its group than the epoch in its copy of the
	// replicated state.
	StateIsStale bool
	Epoch        fsm.Epoch // Epoch is the epoch of the group's lease.
	LastGrant    fsm.Grant
	HasGrant     bool
	CanFollow    bool // CanFollow means that another node is primary, and that this node may follow it.
	CanClone     bool // CanClone means that this node may also clone or rewind from that primary.
	Relation     Relation
	Fork         fsm.LSN // Fork is where the primary's history left this node's, unless Relation is Follows.
}

func nodeFacts(v View) Facts {
	f := Facts{View: v}
	f.Node, f.IsMember = v.State.Nodes[v.Self]
	_, gone := v.State.Removed[v.Self]
	f.Removed = gone || v.Removed
	if f.IsMember || f.Removed { // Until the Raft log is replayed up to its join, the node does not know its group.
		f.Group = v.State.Groups[f.Node.Group]
	}
	f.Settings = v.State.Cluster.Settings
	f.Running = v.Sentinel.Postmaster != 0
	f.Primary = f.Running && v.Sentinel.Primary
	l := f.Group.Lease
	f.NamedAsHolder = f.IsMember && l.Holder == v.Self
	f.HoldsValidLease = f.NamedAsHolder && l.Instance == v.Instance && !l.Revoked && !l.Epoch.Less(v.Local.Promise)
	f.MayRelease = f.NamedAsHolder && l.IsFromBootOf(v.Instance)
	f.Epoch = l.Epoch
	f.LastGrant, f.HasGrant = f.Group.LastGrant()
	f.StateIsStale = f.Group.Epoch.Less(f.newestKnownEpoch())
	// An election may rely on a revoked holder having no standbys, if its promotion was recorded late. See lastWriter.
	isRevokedBeforeOpening := l.Revoked && !f.Group.IsOpen()
	f.CanFollow = f.IsMember && !f.StateIsStale && f.Group.HasHolder() && !f.NamedAsHolder &&
		f.Group.IsPromotedIn(l.Epoch) && !l.Epoch.Less(v.Local.Promise) && !isRevokedBeforeOpening
	// A primary that must not commit alone may need this node before it can accept clients. The primary already has
	// every acknowledged commit at that point.
	f.CanClone = f.CanFollow && (f.Group.IsOpen() || f.minStandbys() > 0)
	if f.CanFollow {
		f.Relation, f.Fork = CompareHistory(f.Group, f.PG.Timeline, f.PG.LSN, v.Local.LineageOf(f.PG.Timeline))
	}
	return f
}

// newestKnownEpoch returns the newest epoch in which this node was primary or followed one, by its own records.
func (f Facts) newestKnownEpoch() fsm.Epoch {
	var e fsm.Epoch
	if f.Primary {
		e = f.Sentinel.Epoch
	}
	return f.Local.newestEpoch(e)
}

// hasOnlyPrimaryWAL reports whether this node's newest WAL came from the node that is primary now. That node may have
// sent the WAL in the current epoch, or in an earlier epoch in which it was primary on the parent timeline.
func (f Facts) hasOnlyPrimaryWAL() bool {
	before, ok := f.Group.GrantOf(f.LastGrant.Parent)
	newest := f.newestKnownEpoch()
	return newest == f.LastGrant.Epoch || ok && before.Holder == f.LastGrant.Holder && before.Epoch == newest
}

// isLastWriter reports whether this node's promotion created the group's newest timeline, and the node still has that
// timeline.
func (f Facts) isLastWriter() bool {
	last := f.Group.LastPromotion()
	return last.Timeline != 0 && last.Holder == f.Self && f.Local.LineageOf(last.Timeline) == last.Epoch
}

// rejoinWithoutLogin chooses how a standby rejoins its primary when the standby's PostgreSQL refuses the agent's
// logins. The agent then cannot query where the standby's WAL ends. A standby that has only received WAL is configured
// to follow, because PostgreSQL checks the timelines itself. A former primary with diverged WAL is rewound. In any
// other case the action is nil.
func (f Facts) rejoinWithoutLogin() (a Action, how fsm.Reason) {
	newest, on := f.newestKnownEpoch(), fsm.Timeline(0)
	for tl, made := range f.Local.Lineage {
		if made == newest {
			on = max(on, tl)
		}
	}
	made, known := f.Group.GrantOf(on)
	relation, fork := CompareHistory(f.Group, on, math.MaxUint64, newest)
	switch {
	case f.hasOnlyPrimaryWAL() || relation != Foreign && made.Holder != f.Self:
		return Configure{f.wantStandbyConf()}, becausef("following")
	case known && relation == Diverged && f.CanClone:
		return Rewind{f.Group.Lease.Holder, f.Epoch, fork}, becausef("rewinding to")
	}
	return nil, fsm.ReasonOtherHistory.With()
}

// cloneUnknownData replaces a data directory that has no lineage and refuses the agent's logins, such as one that a
// host had before it joined. Its timeline may share only its number with one of the primary's.
func (f Facts) cloneUnknownData() (Action, fsm.Reason) {
	if !f.CanClone {
		return nil, becausef("this node needs a clone; waiting for primary %s to accept connections", f.holderName())
	}
	from := f.cloneSource()
	why := fsm.Quote("Matriarch has no record of this node's data, and cannot log in to check it")
	return Clone{from, f.Epoch}, fsm.ReasonCloning.With(why, f.State.Name(from))
}

// canFollowWhileStarting reports whether this former primary can be configured to follow the new primary while it is
// still starting. That is so if it shut down cleanly and the new primary has its shutdown checkpoint, because its WAL
// then cannot have diverged.
func (f Facts) canFollowWhileStarting() bool {
	end := f.Shutdown
	if !f.CanFollow || end.LSN == 0 || f.isArchiveOnly() {
		return false
	}
	relation, _ := CompareHistory(f.Group, end.Timeline, end.LSN+1, f.Local.LineageOf(end.Timeline))
	return relation == Follows
}

// Relation says how a node's data relates to the group's primary.
type Relation string

// These are the relations.
const (
	Follows  Relation = "follows"  // The data is a prefix of the primary's, so the node can stream.
	Diverged Relation = "diverged" // The node has WAL that the primary does not have, and needs a rewind.
	// Foreign data has another history, possibly with the same timeline numbers. The node needs a clone, because a
	// rewind is unsafe.
	Foreign Relation = "foreign"
)

// CompareHistory says whether a node whose WAL ends at lsn on timeline tl can follow the group's newest primary, needs
// a rewind, or needs a clone. The argument timelineEpoch is the epoch that created tl, by the node's own record. If tl
// is an ancestor of the primary's timeline, the returned LSN is the fork point.
func CompareHistory(g fsm.Group, tl fsm.Timeline, lsn fsm.LSN, timelineEpoch fsm.Epoch) (Relation, fsm.LSN) {
	for _, gr := range g.Grants {
		// The zero epoch means that the node has no record, so its timeline may only share the number.
		if gr.ContinuesTimeline && gr.Timeline == tl && gr.From == timelineEpoch && lsn <= gr.ElectedLSN &&
			!timelineEpoch.IsZero() {
			timelineEpoch = gr.Epoch
		}
	}
	last, _ := g.LastGrant()
	if last.Timeline == 0 || tl == 0 || !isRecordedLineage(g, tl, timelineEpoch) {
		return Foreign, 0
	}
	grant, _ := g.GrantOf(tl)
	if grant == last {
		return Follows, lsn
	}
	primaryHistory := g.Ancestry(last)
	switch i := slices.Index(primaryHistory, grant); {
	case i > 0 && lsn <= primaryHistory[i-1].Fork:
		return Follows, primaryHistory[i-1].Fork
	case i > 0:
		return Diverged, primaryHistory[i-1].Fork
	case isRewindable(g.Ancestry(grant), primaryHistory):
		return Diverged, 0
	}
	return Foreign, 0
}

// isRewindable reports whether pg_rewind is safe between two timeline histories, each ordered newest first. They must
// have a common ancestor, and must not use one timeline number for different timelines. PostgreSQL and pg_rewind would
// treat two such timelines as the same.
func isRewindable(localHistory, primaryHistory []fsm.Grant) bool {
	for _, o := range localHistory {
		if slices.Contains(primaryHistory, o) {
			return true
		}
		if slices.ContainsFunc(primaryHistory, func(t fsm.Grant) bool { return t.Timeline == o.Timeline }) {
			return false
		}
	}
	return false
}

// hasUnlistedMember reports whether the primary must add a member to the list of nodes that may become primary. Only a
// group that uses failsafe mode has this list (fsm.Group.Eligible).
func (f Facts) hasUnlistedMember() bool {
	if !f.Group.IsOpen() || !f.Group.Failsafe && f.Group.Eligible == nil {
		return false
	}
	return f.Group.Eligible == nil ||
		slices.ContainsFunc(f.memberIDs(), func(id fsm.NodeID) bool { return !f.Group.MayHoldLease(id) })
}

// needsClone reports whether the node has no data directory that PostgreSQL can start.
func (f Facts) needsClone() bool { return !f.Local.HasData || f.Local.Unfinished != "" }

// mayContinueRewind reports whether the node has an interrupted rewind that no later primary has made obsolete. The
// node's WAL can end with records of its own crash recovery, so it is not compared again. The fork point is still the
// same if the primary descends from the rewind's source, through timelines whose numbers the node has not used.
func (f Facts) mayContinueRewind() bool {
	pending := f.Local.PendingRewind
	if pending.Epoch.IsZero() || !f.Local.HasData {
		return false
	}
	if !f.CanClone || pending.Epoch == f.Epoch {
		return true
	}
	ancestry := f.Group.Ancestry(f.LastGrant)
	source := slices.IndexFunc(ancestry, func(g fsm.Grant) bool { return g.Epoch == pending.Epoch })
	return !pending.NeedsOnlyReplay && source >= 0 && !slices.ContainsFunc(ancestry[:source], func(g fsm.Grant) bool {
		_, isUsed := f.Local.Lineage[g.Timeline]
		return isUsed
	})
}

// cloneReason says why the node needs a clone.
func (f Facts) cloneReason() fsm.Reason {
	if f.Local.CloneInterrupted {
		return fsm.ReasonCloneInterrupted.With()
	}
	return f.explainMissingData()
}

func (f Facts) explainMissingData() fsm.Reason {
	return fsm.Quote(f.Local.Unfinished).Or(fsm.ReasonNoDataDirectory.With())
}

// cloneSource returns the member to clone from. It prefers a streaming standby that is tagged clonefrom, to reduce the
// load on the primary.
func (f Facts) cloneSource() fsm.NodeID {
	for _, n := range f.State.Members(f.Group.ID) {
		if f.State.EffectiveTags(n).CloneFrom && n.ID != f.Self && n.ID != f.Group.Lease.Holder &&
			n.Report.StreamsIn(f.Epoch) && n.Site == f.Node.Site {
			return n.ID
		}
	}
	return f.Group.Lease.Holder
}

// PrimaryConf returns the PostgreSQL configuration for the given node as its group's primary. The fields
// ReconnectGeneration and Revision are copied from the previous configuration, because the agent changes these two
// fields separately, after a delay.
func PrimaryConf(s *fsm.State, self fsm.NodeID, previous Conf) Conf {
	return nodeFacts(View{
		State: s, Self: self, ReconnectGeneration: previous.ReconnectGeneration,
		Revision: previous.Revision,
	}).wantPrimaryConf()
}

// wantPrimaryConf returns the configuration of the lease holder, before and after its promotion.
func (f Facts) wantPrimaryConf() Conf {
	target := f.Group.Sync.Target()
	c := f.withClusterSettings(Conf{
		Phase: Closed, Sync: target, Order: SyncOrder(f.State, f.Group, target.S),
		Epoch: f.Epoch, InheritedSync: f.Group.InheritedSync,
	})
	switch {
	case f.Group.IsOpen():
		c.Phase = Open
	case f.Group.IsPromotedIn(f.Epoch):
		c.Phase = Members
	}
	return c
}

// wantStandbyConf returns the configuration that this node should have as a standby. The standby admits all
// connections, such as those of Citus, only after it has streamed from the current primary. Until then it could be a
// former primary that has commits which were never acknowledged.
func (f Facts) wantStandbyConf() Conf {
	c := f.withClusterSettings(Conf{
		Phase: f.Conf.Phase, Epoch: f.Epoch, Upstream: f.Group.Lease.Holder,
		FetchFromArchive: f.needsArchiveWAL(), NoSlot: f.State.EffectiveTags(f.Node).NoSlot,
	})
	switch {
	case f.State.IsHeld(f.Node): // The WAL comes from the spool.
		c.NoStream = true
		c.FetchFromArchive = false
	case f.isArchiveOnly():
		c.NoStream = true
		c.FetchFromArchive = true
		c.FetchHistory = f.skipsTimeline()
	default:
		c.Via = f.activeRelay()
		c.SkipsZeroFill = f.Group.Op.IsDemoting(f.Epoch) || !f.Group.IsSyncEstablished()
	}
	if (f.PG.Streaming || c.NoStream) && f.Conf.Upstream == c.Upstream && f.Conf.Epoch == c.Epoch {
		c.Phase = Open
	}
	if f.shouldAwaitPromotion() && !c.NoStream && c.Via == "" {
		c.Phase = Closed
		c.AwaitsPromotion = true
	}
	return c
}

// needsArchiveWAL reports whether the standby should restore WAL from the archive, because its upstream server has
// removed that WAL. A former primary may have archived WAL that no other member has, so a standby that could be elected
// reads the archive in no other case. A standby site reads it whenever it cannot stream, except with Citus, where
// the WAL could move shards to a group that the site does not know.
func (f Facts) needsArchiveWAL() bool {
	isCutOff := f.State.IsPassive(f.Node) && !f.Settings.Citus && !f.Group.Sync.Has(f.Node.ID) && !f.PG.WALRemoved
	return f.PG.HasArchive && !f.PG.Streaming &&
		(isCutOff || !f.PG.ArchiveMissesWAL && (f.PG.WALRemoved || f.Conf.FetchFromArchive))
}

// withClusterSettings returns c with the fields filled in that are the same for a primary and a standby.
func (f Facts) withClusterSettings(c Conf) Conf {
	c.Access = f.State.Addresses()
	c.ReconnectGeneration = f.ReconnectGeneration
	c.DatabaseCount = len(f.Settings.Databases)
	c.HasLogicalSlots = KeepsSlotCopies(f.State, f.Group)
	c.Security = LinkSecurity(f.State)
	c.Revision = f.Revision
	c.ClosedByDefault = f.Settings.ClosedByDefault
	c.Archive = f.Settings.Backups.Tool
	return c
}

// LinkSecurity returns the setting postgresql_tls, which says how PostgreSQL servers authenticate to each other. The
// result is empty if they use passwords only.
func LinkSecurity(s *fsm.State) string {
	if how := s.Cluster.Settings.PostgresTLS; how != fsm.LinksOff {
		return string(how)
	}
	return ""
}

// ReconnectGeneration returns a counter that changes with every change of primary in a Citus cluster. A new value makes
// sessions drop their cached connections to other groups. Otherwise a session could keep a dead connection to a stopped
// server, and its COPY would fail once that server is primary again.
//
// The agent decides when it applies a new value. A restarted primary is back at once, so in a restart the counter
// changes while the server is down.
//
// A group's first primary does not change the counter. Reconnecting can fail a session's next DDL statement, and users
// usually create their tables just then.
func ReconnectGeneration(s *fsm.State) uint64 {
	if !s.Cluster.Settings.Citus {
		return 0
	}
	var n uint64
	for _, g := range s.Groups {
		n += max(g.Sync.Confirmed.N, 1) - 1
		switch op := g.Op; {
		case !op.BlocksClients():
		case op.Kind == fsm.Restart && (op.Phase == fsm.Demote || op.Phase == fsm.Promote):
			n++
		case op.Kind == fsm.Switchover && op.Phase == fsm.Resume && g.Sync.Confirmed.N > 1:
			n--
		}
	}
	return n
}

// WantedRevision returns the revision of the cluster's PostgreSQL parameters that the given node should apply. The
// argument current is the revision that the node uses now, and pendingFor says how long a newer revision has existed. A
// primary waits up to ten seconds for a streaming standby to apply the newer revision first, so that a bad value fails
// on a server that no client writes to.
func WantedRevision(s *fsm.State, self fsm.NodeID, current uint64, pendingFor time.Duration) uint64 {
	const timeout = 10 * time.Second
	next, g := s.RevisionOf(self), s.Groups[s.Nodes[self].Group]
	if next == current || g.Lease.Holder != self || pendingFor >= timeout {
		return next
	}
	wait := false
	for _, m := range s.Members(g.ID) {
		if m.ID == self || m.Report.State != fsm.StateStreaming {
			continue
		}
		if m.Report.Parameters >= s.RevisionOf(m.ID) {
			return next
		}
		wait = true
	}
	if wait {
		return current
	}
	return next
}

// epochAlreadyPromoted reports whether PostgreSQL was already promoted in the current epoch and has since restarted as
// a standby.
func (f Facts) epochAlreadyPromoted() bool {
	return f.PG.Reachable && f.PG.InRecovery && f.LastGrant.Epoch == f.Epoch &&
		(f.LastGrant.Timeline != 0 || f.Local.LineageOf(f.PG.Timeline) == f.Epoch)
}

// explainLastExit returns the message in PostgreSQL's log that says why the server last exited, or the zero Reason.
func (f Facts) explainLastExit() fsm.Reason {
	if f.Sentinel.ExitMessage == "" {
		return fsm.Reason{}
	}
	return becausef(" (it last exited with: %s)", f.Sentinel.ExitMessage)
}

// isReplayingForPromotion reports whether this node holds the lease and still has WAL to replay.
func (f Facts) isReplayingForPromotion() bool {
	return f.HoldsValidLease && !f.Primary && f.StateIsFresh && !f.hasReplayedAllWAL()
}

// replayMissedElectedLSN reports whether replay has ended before the LSN that this node reported when it was elected
// primary.
func (f Facts) replayMissedElectedLSN() bool {
	return f.LastGrant.Epoch == f.Epoch && f.LastGrant.Timeline == 0 && f.LastGrant.ElectedLSN != 0 &&
		(f.PG.LSN < f.LastGrant.ElectedLSN || f.Local.LineageOf(f.PG.Timeline) != f.LastGrant.From)
}

func (f Facts) isSentinelSilent() bool { return f.Sentinel.SinceAnswer >= SentinelSilence }

// couldBePrimary reports whether the server is primary or this node holds the lease. The lease counts too, because the
// last role that an unresponsive sentinel reported may be out of date.
func (f Facts) couldBePrimary() bool { return f.Primary || f.NamedAsHolder }

// missedRestartOfUpstream reports whether the standby still streams directly from a primary that was promoted again in
// the very next epoch, and has no record of the new timeline. No other server can have sent it a timeline of that
// number, because its walreceiver accepts only that server, and only as a primary. A server that the sentinel did not
// start is excluded, because an operator may have promoted it before.
func (f Facts) missedRestartOfUpstream() bool {
	isDirect := f.Conf.Upstream == f.Group.Lease.Holder && f.Conf.Via == "" && !f.Conf.NoStream
	isNextEpoch := f.Epoch == fsm.Epoch{Inc: f.Conf.Epoch.Inc, N: f.Conf.Epoch.N + 1}
	wasNeverPromoted := f.PG.InRecovery && !f.Sentinel.Adopted
	_, isRecorded := f.Local.Lineage[f.LastGrant.Timeline]
	return f.CanFollow && isDirect && isNextEpoch && wasNeverPromoted && !f.LastGrant.ContinuesTimeline && !isRecorded
}

// mayShareUnrecordedTimeline reports whether a disconnected standby is on a timeline of which it has no record, but
// whose number is in the primary's history, and has not been compared with this primary yet. A node without any record
// is excluded, because it cannot know whether it has lost commits that it has acknowledged.
func (f Facts) mayShareUnrecordedTimeline() bool {
	_, isRecorded := f.Local.Lineage[f.PG.Timeline]
	mayCompare := f.CanClone && f.Conf.Upstream == "" && f.WALMismatchEpoch != f.Epoch
	if isRecorded || len(f.Local.Lineage) == 0 || !mayCompare {
		return false
	}
	_, isInHistory := f.Group.TimelineEpochs()[f.PG.Timeline]
	return isInHistory
}

// followsEndedEpoch reports whether the standby must be detached from a primary whose epoch has ended. The next primary
// of a switchover is exempt while no node holds the lease, because the election is about to detach it anyway.
func (f Facts) followsEndedEpoch() bool {
	if !f.IsMember || f.StateIsStale || f.NamedAsHolder || f.Conf.Upstream == "" || f.Conf.Epoch == f.Epoch ||
		f.streamsUnderPatroniName() {
		return false
	}
	return f.Group.HasHolder() || !f.Group.Op.BlocksClients() || f.Group.Op.To != f.Self
}

func (f Facts) explainLease() fsm.Reason {
	l := f.Group.Lease
	switch {
	case l.Holder == "":
		return becausef("not held by any node (last epoch: %s)", f.Group.Epoch)
	case l.Revoked:
		return becausef("revoked (epoch %s, held by %s)", l.Epoch, f.State.Name(l.Holder))
	case l.Holder == f.Self && l.Instance != f.Instance:
		return becausef("held by this node from before its sentinel (fencing process) restarted (epoch %s)", l.Epoch)
	}
	return becausef("held by %s (epoch %s)", f.State.Name(l.Holder), l.Epoch)
}

func (f Facts) explainConf(c Conf) fsm.Reason {
	up := becausef("no upstream server")
	if c.Upstream != "" {
		up = becausef("replicating from %s", f.State.Name(c.Upstream))
	}
	switch {
	case c.Via != "":
		up = becausef("%s through %s", up, f.State.Name(c.Via))
	case c.NoStream:
		up = becausef("%s through the WAL archive", up)
	}
	access := becausef("only read-only clients can connect")
	switch c.Phase {
	case Members:
		access = becausef("only read-only clients and other nodes can connect")
	case Open:
		access = becausef("all clients can connect")
	case Closed:
	}
	if c.Upstream != "" && c.Sync.K == 0 { // A standby has no commits to describe.
		return becausef("applying the standby configuration: %s", up)
	}
	return becausef("applying the configuration: %s; %s; %s", access, f.explainSyncSet(c.Sync), up)
}

func (f Facts) explainSyncSet(set fsm.SyncSet) fsm.Reason {
	if set.K == 0 {
		return becausef("commits do not wait for a standby")
	}
	return becausef("commits wait for %d of the standbys %s", set.K, f.nameList(set.S))
}

func (f Facts) memberIDs() []fsm.NodeID { return f.State.MemberIDs(f.Group.ID) }

func (f Facts) holderName() string { return f.State.Name(f.Group.Lease.Holder) }

func (f Facts) nameList(ids []fsm.NodeID) string { return "(" + f.State.JoinNames(ids) + ")" }
