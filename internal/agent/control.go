package agent

import (
	"context"
	"fmt"
	"slices"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

// applyTimeout limits the wait for a committed Raft command to be applied on this node.
const applyTimeout = 300 * time.Millisecond

// controlPlane is this node's access to the replicated state.
type controlPlane struct {
	Control
	self         fsm.NodeID
	entryApplied poll.Signal
	presence     presenceTracker
	revision     revisionTracker
}

// group returns this node's group.
func (c *controlPlane) group(s *fsm.State) fsm.Group { return s.Groups[s.Nodes[c.self].Group] }

// topology returns the part of the replicated state that determines the configuration of this node's PostgreSQL.
func (c *controlPlane) topology(s *fsm.State) Topology {
	group, settings := s.Nodes[c.self].Group, s.Cluster.Settings
	members := s.Members(group)
	for i, n := range members {
		members[i].Tags = s.EffectiveTags(n)
	}
	var lastPoint time.Time
	if n := len(s.ScheduledPoints); n > 0 {
		lastPoint = s.ScheduledPoints[n-1].To
	}
	return Topology{
		Self: c.self, Group: s.Groups[group], Members: members, Proxies: s.ProxiesTo(group), Addresses: s.Addresses(),
		Absent: c.presence.absent(members, settings.MemberSlotsTTL), Databases: settings.Databases,
		Security: settings.PostgresTLS, Parameters: s.ParametersOf(c.self, c.revision.target.Load()),
		Backups: settings.Backups, ClosedByDefault: settings.ClosedByDefault,
		Incarnation: s.Cluster.Incarnation, Index: s.Index, SlotsTTL: settings.MemberSlotsTTL,
		SiteFailover: s.Cluster.Sites.Failover.Incarnation, TakeoverStage: s.Cluster.Takeover.Stage,
		LastRestorePoint: lastPoint, ActiveProtocol: s.Cluster.ActiveProtocol,
	}
}

// confirmDecision reads the latest committed state, and returns errRetry unless isValid accepts that state and the
// group. Every irreversible step calls confirmDecision first, because the step was chosen from this node's copy of the
// state, which may be stale.
func (c *controlPlane) confirmDecision(
	ctx context.Context, group fsm.GroupID, isValid func(*fsm.State, fsm.Group) bool,
) error {
	s, err := c.Read(ctx)
	if err != nil {
		return fmt.Errorf("could not read the current cluster state: %w", err)
	}
	if !isValid(s, s.Groups[group]) {
		return errRetry
	}
	return nil
}

// submit proposes a Raft command. It returns an error if the proposal fails or the state machine refuses the command.
func (c *controlPlane) submit(ctx context.Context, cmd fsm.Command) error {
	res, err := c.propose(ctx, cmd)
	if err != nil {
		return fmt.Errorf("could not commit %s to the cluster state: %w", cmd.Kind(), err)
	}
	if !res.OK {
		return fmt.Errorf("change %s to the cluster state was refused: %s", cmd.Kind(), res.Reason)
	}
	return nil
}

// propose submits a Raft command, and waits briefly until this node has applied the command. Without the wait, the
// agent would see the old state and choose the same action again.
func (c *controlPlane) propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	res, err := c.Submit(ctx, cmd)
	if err != nil {
		return res, err
	}
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	for c.State().Index < res.Index {
		select {
		case <-c.entryApplied:
		case <-ctx.Done():
			return res, nil
		}
	}
	return res, nil
}

// keepaliveInterval returns the default time between two keepalives.
func (c *controlPlane) keepaliveInterval() time.Duration {
	ttl := c.State().Cluster.Settings.TTL
	if ttl == 0 { // The state is empty until the Raft log has been read.
		ttl = fsm.DefaultSettings().TTL
	}
	return lease.Interval(ttl)
}

// Topology is the part of the replicated state that a node's PostgreSQL depends on: which members it admits, whose
// slots it keeps, and which parameters it runs with.
type Topology struct {
	Self       fsm.NodeID
	Group      fsm.Group
	Members    []fsm.Node    // the members of Group, with their effective tags
	SlotsTTL   time.Duration // the setting member_slots_ttl
	Absent     []fsm.NodeID  // the members that have been unreachable for so long that their slots are dropped
	Proxies    []fsm.Node    // the nodes whose proxy leads to Group
	Addresses  string        // the space-separated addresses from which agents and Citus nodes may connect
	Databases  []string
	Security   fsm.LinkSecurity // how connections between servers authenticate
	Parameters fsm.Parameters   // what operators have set for this node's server
	Backups    fsm.Backups

	ActiveProtocol   int
	TakeoverStage    fsm.TakeoverStage
	LastRestorePoint time.Time // of the scheduled ones; zero if there is none

	// ClosedByDefault makes the default pg_hba.conf rules require TLS, and excludes Matriarch's roles from rules for
	// all users.
	ClosedByDefault bool

	// SiteFailover is the incarnation that the last site failover has begun, or 0.
	SiteFailover uint64

	// Incarnation and Index identify the version of the replicated state that these fields come from.
	Incarnation, Index uint64
}

// Member returns the member of the group with the given ID.
func (t Topology) Member(id fsm.NodeID) (fsm.Node, bool) {
	for _, n := range t.Members {
		if n.ID == id {
			return n, true
		}
	}
	return fsm.Node{}, false
}

// ResolveNode returns the member with the given ID. For any other ID, it returns a node that has only that ID.
func (t Topology) ResolveNode(id fsm.NodeID) fsm.Node {
	n, _ := t.Member(id)
	n.ID = id
	return n
}

// Downstream lists the cascading standbys whose replicatefrom tag names this node. It omits the members in t.Absent.
func (t Topology) Downstream() (ids []fsm.NodeID) {
	self, _ := t.Member(t.Self)
	for _, n := range t.Members {
		from := n.Tags.ReplicateFrom
		isCascading := from != "" && from == self.Name && n.Site == self.Site
		if isCascading && n.ID != t.Group.Lease.Holder && !slices.Contains(t.Absent, n.ID) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}
