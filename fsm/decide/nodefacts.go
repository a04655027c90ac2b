package decide

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
)

// Facts are derived once from a View, so that rules read as sentences.
type Facts struct {
	View
	Node     fsm.Node
	Group    fsm.Group
	Settings fsm.Settings

	Member    bool      // this node is in the state
	Removed   bool      // it was taken out for good, by the state, or as the leader says
	Running   bool      // some process of PostgreSQL lives
	Primary   bool      // PostgreSQL is writable
	Mine      bool      // the state has the lease with this node and this sentinel, unrevoked
	HoldsAny  bool      // the state has the lease with this node, whatever the sentinel
	Ours      bool      // and we know that its sentinel is gone, and with it whatever it ran: it was ours, or lived here since the host's boot
	Stale     bool      // this node has seen a newer epoch of its group than its copy of the state: the log has not caught up yet
	Epoch     fsm.Epoch // of our lease
	Last      fsm.Grant // the group's newest grant
	HasLast   bool
	Upstream  bool // there is a primary other than us that may be followed
	Clonable  bool // and it is open, or waits for us to open, so that it may be cloned or rewound from
	Relation  Relation
	Fork      fsm.LSN // where the primary's history left ours, when Relation is not Follows
	WantSlots bool
}

func nodeFacts(v View) Facts {
	f := Facts{View: v}
	f.Node, f.Member = v.State.Nodes[v.Self]
	_, gone := v.State.Removed[v.Self]
	f.Removed = gone || v.Removed
	f.Group = v.State.Groups[f.Node.Group]
	f.Settings = v.State.Cluster.Settings
	f.Running = v.Sentinel.Postmaster != 0
	f.Primary = f.Running && v.Sentinel.Primary
	l := f.Group.Lease
	f.HoldsAny = f.Member && l.Holder == v.Self
	f.Mine = f.HoldsAny && l.Instance == v.Instance && !l.Revoked
	f.Ours = f.HoldsAny && (l.Instance == v.Instance || fsm.SameBoot(l.Instance, v.Instance))
	f.Epoch = l.Epoch
	f.Last, f.HasLast = f.Group.LastGrant()
	f.Stale = f.Group.Epoch.Less(f.newestKnownEpoch())
	f.Upstream = f.Member && !f.Stale && f.Group.Held() && !f.HoldsAny && f.HasLast && f.Last.Epoch == l.Epoch &&
		f.Last.Timeline != 0 && !l.Epoch.Less(v.Local.Promise)
	// A strict group may have no other member to open it. Its holder has everything that was ever acknowledged, open or not.
	f.Clonable = f.Upstream && (f.Group.Opened() || f.Group.Waits())
	if f.Upstream {
		f.Relation, f.Fork = Relate(f.Group, f.PG.Timeline, f.PG.LSN, v.Local.LineageOf(f.PG.Timeline))
	}
	return f
}

// newestKnownEpoch is the newest epoch that this node has been primary under or has followed, by its own records.
func (f Facts) newestKnownEpoch() fsm.Epoch {
	var e fsm.Epoch
	if f.Primary {
		e = f.Sentinel.Epoch
	}
	for _, made := range f.Local.Lineage {
		if e.Less(made) {
			e = made
		}
	}
	return e
}

// hasOnlyPrimaryWAL reports whether all that is here came from the present primary, by this node's record of what it has followed: from its lease of now, or
// the one from which that went on.
func (f Facts) hasOnlyPrimaryWAL() bool {
	before, ok := f.Group.GrantOf(f.Last.Parent)
	newest := f.newestKnownEpoch()
	return newest == f.Last.Epoch || ok && before.Holder == f.Last.Holder && before.Epoch == newest
}

// isLastWriter reports whether this node made the group's newest timeline, and has it still.
func (f Facts) isLastWriter() bool {
	for _, g := range slices.Backward(f.Group.Grants) {
		if g.Timeline != 0 {
			return g.Holder == f.Self && f.Local.LineageOf(g.Timeline) == g.Epoch
		}
	}
	return false
}

// rejoinWithoutLogin brings a standby to its primary that does not let this node look where its log ends. What it got from others PostgreSQL itself compares with the
// primary's log; only what it wrote itself is sure to need a rewind.
func (f Facts) rejoinWithoutLogin() (a Action, how string) {
	newest, on := f.newestKnownEpoch(), fsm.Timeline(0)
	for tl, made := range f.Local.Lineage {
		if made == newest {
			on = max(on, tl)
		}
	}
	made, known := f.Group.GrantOf(on)
	relation, fork := Relate(f.Group, on, math.MaxUint64, newest)
	switch {
	case f.hasOnlyPrimaryWAL() || relation != Foreign && made.Holder != f.Self:
		return Configure{f.wantStandbyConf()}, "following"
	case known && relation == Diverged && f.Clonable:
		return Rewind{f.Group.Lease.Holder, f.Epoch, fork}, "rewinding to"
	}
	return nil, "its data has another history ('matriarch reinit' clones it) than that of"
}

// canFollowWhileStarting reports whether the primary has the last record of a clean shutdown here: then this server can follow it before it answers.
func (f Facts) canFollowWhileStarting() bool {
	end := f.Shutdown
	if !f.Upstream || end.LSN == 0 || f.Group.ArchiveOnly(f.Node) {
		return false
	}
	relation, _ := Relate(f.Group, end.Timeline, end.LSN+1, f.Local.LineageOf(end.Timeline))
	return relation == Follows
}

// Relation says how a node's data relates to the group's primary.
type Relation string

// How data can relate.
const (
	Follows  Relation = "follows"  // it is a prefix: stream
	Diverged Relation = "diverged" // it has something the primary lacks: rewind
	Foreign  Relation = "foreign"  // another history, which numbers do not tell from the primary's: clone, never rewind
)

// Relate compares a position with the history of the group's newest grant. lineage is the epoch that made the node's timeline,
// by its own record. fork is where the primary's history left that timeline.
func Relate(g fsm.Group, tl fsm.Timeline, lsn fsm.LSN, lineage fsm.Epoch) (Relation, fsm.LSN) {
	for _, gr := range g.Grants {
		if gr.ContinuesTimeline && gr.Timeline == tl && gr.From == lineage && lsn <= gr.Stood {
			lineage = gr.Epoch
		}
	}
	last, ok := g.LastGrant()
	if !ok || last.Timeline == 0 || tl == 0 || !isRecordedLineage(g, tl, lineage) {
		return Foreign, 0
	}
	made, _ := g.GrantOf(tl)
	if made == last {
		return Follows, lsn
	}
	theirs := g.Descent(last)
	switch i := slices.Index(theirs, made); {
	case i > 0 && lsn <= theirs[i-1].Fork:
		return Follows, theirs[i-1].Fork
	case i > 0:
		return Diverged, theirs[i-1].Fork
	case rewindable(g.Descent(made), theirs):
		return Diverged, 0
	}
	return Foreign, 0
}

// rewindable reports whether two histories are known to meet, and no number on one of them is another timeline on the other:
// PostgreSQL and pg_rewind would take the two for one.
func rewindable(ours, theirs []fsm.Grant) bool {
	for _, o := range ours {
		if slices.Contains(theirs, o) {
			return true
		}
		if slices.ContainsFunc(theirs, func(t fsm.Grant) bool { return t.Timeline == o.Timeline }) {
			return false
		}
	}
	return false
}

// hasUnlistedMember reports whether there is a member that could not be elected as long as failsafe keeps a list of those that can.
func (f Facts) hasUnlistedMember() bool {
	if !f.Group.Opened() || !f.Group.Failsafe && f.Group.Eligible == nil {
		return false
	}
	return f.Group.Eligible == nil || slices.ContainsFunc(f.memberIDs(), func(id fsm.NodeID) bool { return !f.Group.MayHold(id) })
}

func (f Facts) memberIDs() (ids []fsm.NodeID) {
	for _, n := range f.State.Members(f.Group.ID) {
		ids = append(ids, n.ID)
	}
	return ids
}

// needsClone reports whether there is no data here to start.
func (f Facts) needsClone() bool { return !f.Local.HasData || f.Local.Unfinished != "" }

// cloneReason tells what a clone makes good.
func (f Facts) cloneReason() string {
	if f.Local.Reclone {
		return "a clone was interrupted"
	}
	return orElse(f.Local.Unfinished, "no data directory")
}

// cloneSource prefers a streaming standby tagged for it, to spare the primary.
func (f Facts) cloneSource() fsm.NodeID {
	for _, n := range f.State.Members(f.Group.ID) {
		if n.Tags.CloneFrom && n.ID != f.Self && n.ID != f.Group.Lease.Holder && n.Report.StreamsIn(f.Epoch) {
			return n.ID
		}
	}
	return f.Group.Lease.Holder
}

// PrimaryConf is what the PostgreSQL of a holder must be set to by a state. What has its own time to change stays as it was.
func PrimaryConf(s *fsm.State, self fsm.NodeID, was Conf) Conf {
	return nodeFacts(View{State: s, Self: self, Links: was.Links, Revision: was.Revision}).wantPrimaryConf()
}

// wantPrimaryConf is what a holder's PostgreSQL must be set to, at every stage from before its promotion on.
func (f Facts) wantPrimaryConf() Conf {
	target := f.Group.Sync.Target()
	c := f.withClusterSettings(Conf{Phase: Closed, Sync: target, Order: SyncOrder(f.State, f.Group, target.S), Epoch: f.Epoch})
	switch {
	case f.Group.Opened():
		c.Phase = Open
	case f.Last.Epoch == f.Epoch && f.Last.Timeline != 0:
		c.Phase = Members
	}
	return c
}

// wantStandbyConf is what a follower must be set to. It is open, to Citus for instance, once it has streamed: a former primary may have
// what was never acknowledged.
func (f Facts) wantStandbyConf() Conf {
	c := f.withClusterSettings(Conf{Phase: f.Conf.Phase, Epoch: f.Epoch, Upstream: f.Group.Lease.Holder, Fetch: f.needsArchiveWAL()})
	if f.Group.ArchiveOnly(f.Node) {
		c.NoStream, c.Fetch, c.Histories = true, true, f.skipsTimeline()
	} else {
		c.Via = f.activeRelay()
	}
	if (f.PG.Streaming || c.NoStream) && f.Conf.Upstream == c.Upstream && f.Conf.Epoch == c.Epoch {
		c.Phase = Open
	}
	return c
}

// fetches: log that the upstream has removed may be in the archive. Otherwise no standby asks there: what a former primary has handed in may be nobody else's.
func (f Facts) needsArchiveWAL() bool {
	return f.PG.Archive && !f.PG.Lacks && !f.PG.Streaming && (f.PG.WALRemoved || f.Conf.Fetch)
}

// withClusterSettings fills in what is the same on all nodes.
func (f Facts) withClusterSettings(c Conf) Conf {
	c.Access, c.Links, c.Spaces, c.Logical, c.Security = f.State.Addresses(), f.Links, len(f.Settings.Databases), f.Group.HasLogicalSlots(), Security(f.State)
	c.Revision, c.ClosedByDefault, c.Archive = f.Revision, f.Settings.ClosedByDefault, f.Settings.Backups.Tool
	return c
}

// Security tells apart the ways in which links prove themselves; empty: by passwords.
func Security(s *fsm.State) string {
	how := string(s.Cluster.Settings.PostgresTLS)
	if how == string(fsm.LinksOff) {
		how = ""
	}
	return how
}

// Links is a number that changes after every change of primary anywhere. Citus' sessions keep a connection to a server that was
// stopped, and COPY fails on it once that server is primary again at the same address: so they are told to forget in between.
// After a change of primary that is a while later: see TellLinks. A restart leaves no such time: it is told while the server is down,
// to those who are not waiting for it yet. A group's first primary does not count: a change can fail a session's next DDL, and tables are created just then.
func Links(s *fsm.State) uint64 {
	if !s.Cluster.Settings.Citus {
		return 0
	}
	var n uint64
	for _, g := range s.Groups {
		n += max(g.Sync.Confirmed.N, 1) - 1
		switch op := g.Op; {
		case !op.Pausing():
		case op.Kind == fsm.Restart && (op.Phase == fsm.Demote || op.Phase == fsm.Promote):
			n++
		case op.Kind == fsm.Switchover && op.Phase == fsm.Resume && g.Sync.Confirmed.N > 1:
			n--
		}
	}
	return n
}

// TellLinks reports whether sessions should be told of Links, which has not changed for so long. Each then connects anew to all groups. Just
// after a change of primary the processors have better things to do, and a primary that was stopped is none again that soon, unless planned work
// has begun.
func TellLinks(s *fsm.State, since time.Duration) bool {
	const calm = 5 * time.Second
	for _, g := range s.Groups {
		if g.Op.Pausing() {
			return true
		}
	}
	return since >= calm
}

// Revision is that of the operators' parameters by which a server should go by now, after it has gone by another for so long. A primary follows its
// standbys: what a check has missed shows where no client writes.
func Revision(s *fsm.State, self fsm.NodeID, now uint64, waited time.Duration) uint64 {
	const patience = 10 * time.Second
	next, g := s.RevisionOf(self), s.Groups[s.Nodes[self].Group]
	if next == now || g.Lease.Holder != self || waited >= patience {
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
		return now
	}
	return next
}

// spent: a timeline was made under our lease, by the state or by our own record, and PostgreSQL is a standby again.
func (f Facts) epochAlreadyPromoted() bool {
	return f.PG.Reachable && f.PG.InRecovery && f.Last.Epoch == f.Epoch && (f.Last.Timeline != 0 || f.Local.LineageOf(f.PG.Timeline) == f.Epoch)
}

// exitMessageText quotes the server's log on why it ended.
func (f Facts) exitMessageText() string {
	if f.Sentinel.Words == "" {
		return ""
	}
	return ", it last ended with: " + f.Sentinel.Words
}

// isReplayingForPromotion: the lease is ours, and what was flushed is not all replayed.
func (f Facts) isReplayingForPromotion() bool {
	return f.Mine && !f.Primary && f.Fresh && !f.PG.Settled
}

// strayed: replay is over, and has not come to where the log ended when this node was elected for it.
func (f Facts) replayMissedElectedLSN() bool {
	return f.Last.Epoch == f.Epoch && f.Last.Timeline == 0 && f.Last.Stood != 0 &&
		(f.PG.LSN < f.Last.Stood || f.Local.LineageOf(f.PG.Timeline) != f.Last.From)
}

func (f Facts) sentinelSilent() bool { return f.Sentinel.Silent >= SentinelSilence }

// couldBePrimary: with a silent sentinel the last known role may be out of date.
func (f Facts) couldBePrimary() bool { return f.Primary || f.HoldsAny }

// outlived: the epoch followed is over. A member that is asked to take over detaches by its promise.
func (f Facts) followsEndedEpoch() bool {
	if !f.Member || f.Stale || f.HoldsAny || f.Conf.Upstream == "" || f.Conf.Epoch == f.Epoch {
		return false
	}
	return f.Group.Held() || !f.Group.Op.Pausing() || f.Group.Op.To != f.Self
}

func (f Facts) leaseText() string {
	l := f.Group.Lease
	switch {
	case l.Holder == "":
		return fmt.Sprintf("free since epoch %s", f.Group.Epoch)
	case l.Revoked:
		return fmt.Sprintf("revoked (epoch %s of %s)", l.Epoch, f.State.Name(l.Holder))
	case l.Holder == f.Self && l.Instance != f.Instance:
		return fmt.Sprintf("of an earlier sentinel (epoch %s)", l.Epoch)
	}
	return fmt.Sprintf("with %s, epoch %s", f.State.Name(l.Holder), l.Epoch)
}

func (f Facts) nameList(ids []fsm.NodeID) string {
	var out strings.Builder
	out.WriteString("(")
	for i, id := range ids {
		if i > 0 {
			out.WriteString(", ")
		}
		out.WriteString(f.State.Name(id))
	}
	return out.String() + ")"
}

func (f Facts) confText(c Conf) string {
	up := "follows no server"
	if c.Upstream != "" {
		up = "follows " + f.State.Name(c.Upstream)
	}
	switch {
	case c.Via != "":
		up += " through " + f.State.Name(c.Via)
	case c.NoStream:
		up += " through the archive"
	}
	return fmt.Sprintf("access %s, %d of %s confirm, %s", c.Phase, c.Sync.K, f.nameList(c.Sync.S), up)
}
