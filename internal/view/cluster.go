package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Cluster describes the whole cluster, as 'matriarch list' and 'matriarch status' show it.
type Cluster struct {
	ClusterID   string    `json:"cluster_id"`
	ClusterName string    `json:"cluster_name,omitempty"`
	Incarnation uint64    `json:"incarnation"`
	AnsweredBy  string    `json:"answered_by"`
	At          time.Time `json:"at"`
	Index       uint64    `json:"index"` // the last applied Raft log entry
	Members     []Member  `json:"members"`
	Groups      []Group   `json:"groups"`
	Raft        RaftView  `json:"raft"`
	Metadata    *Metadata `json:"metadata,omitempty"`
	Sites       *Sites    `json:"sites,omitempty"` // nil without a standby site
	Summary     Summary   `json:"summary"`
	// Problems is sorted with the most severe problem first. Healthy, HealthProblems and Notes are derived from it.
	Problems       []Problem `json:"problems"`
	Healthy        bool      `json:"healthy"`
	HealthProblems []string  `json:"health_problems,omitempty"` // the texts of problems that affect health
	Notes          []string  `json:"notes,omitempty"`           // the texts of the other problems

	// ShowsGroups is false for a cluster without Citus, whose messages and tables do not mention groups.
	ShowsGroups bool `json:"-"`
}

// Label returns the value that formats a group's name in messages. In a cluster without Citus, that value leaves out
// the group's number.
func (c Cluster) Label(g fsm.GroupID) fsm.GroupLabel { return g.Label(c.ShowsGroups) }

// Group describes a primary and its standbys, as 'matriarch list' and 'matriarch status' show them.
type Group struct {
	ID        fsm.GroupID `json:"group"`
	Mode      fsm.Mode    `json:"mode"`
	Primary   string      `json:"primary"` // the name of the lease holder, if any
	Open      bool        `json:"open"`    // clients may write
	Epoch     string      `json:"epoch"`
	Sync      string      `json:"sync"`            // the synchronous standby set, as in "any 1 of (a, b)"
	Joint     []string    `json:"joint,omitempty"` // the old and new sets, while Sync is changing
	Strict    bool        `json:"strict,omitempty"`
	SyncCount int         `json:"synchronous_node_count"`
	SyncLag   int64       `json:"maximum_lag_on_syncnode,omitempty"` // bytes; 0: no limit
	// CommitsBlocked means that the primary must not commit alone, and that fewer standbys than a commit needs are
	// known to be streaming.
	CommitsBlocked bool `json:"commits_blocked,omitempty"`
	Paused         bool `json:"paused,omitempty"`
	// InTakeover means that a takeover from Patroni is incomplete or was undone, so failover cannot be relied on.
	InTakeover bool `json:"in_takeover,omitempty"`
	// IsUnmanaged means that Matriarch has not adopted the primary from Patroni, or has returned the primary. Open then
	// does not say whether clients can write.
	IsUnmanaged bool `json:"unmanaged,omitempty"`

	Archive     *Archive         `json:"archive,omitempty"`     // nil: its WAL is not archived
	Restore     *fsm.Restore     `json:"restore,omitempty"`     // nil if no restore is in progress
	Maintenance *fsm.Maintenance `json:"maintenance,omitempty"` // nil: Matriarch manages the servers
	// EarlyFailover says whether the group could fail over before the primary's lease expires: "yes", or "no: " and the
	// reason. It is empty unless the Raft leader answered.
	EarlyFailover string `json:"early_failover,omitempty"`
	// EarlyFailoverObstacle says why a failover would have to wait until the lease expires. It is empty if the failover
	// would not wait, or if that is unknown.
	EarlyFailoverObstacle string `json:"-"`
	// HasNoSuccessor means that writes might not resume if the primary's host failed. Unless the Raft leader answered,
	// it is set only for a group without a standby, or without the synchronous standby that it should have.
	HasNoSuccessor bool `json:"no_successor,omitempty"`
	// FailoverForecast says what would happen if the primary's host failed. It is empty unless the Raft leader
	// answered and the group has a primary.
	FailoverForecast string `json:"failover_forecast,omitempty"`
	// IsStale means that the Raft leader did not answer, so it is unknown whether the group could fail over.
	IsStale bool `json:"-"`
	// Failsafe describes the group's failsafe mode, which keeps the primary writable without a Raft majority. It is
	// empty if the mode is off.
	Failsafe string `json:"failsafe,omitempty"`
	Retired  bool   `json:"retired,omitempty"` // The group was removed from the Citus metadata.
	// Degraded means that commits wait for fewer standbys than configured, although the group has more standbys that
	// could be synchronous.
	Degraded  bool           `json:"degraded,omitempty"`
	Operation *OperationView `json:"operation,omitempty"`
	Planned   *OperationView `json:"planned,omitempty"` // a scheduled operation
	// Rule names the rule that the Raft leader last applied to the group. Only the leader sets it.
	Rule   string `json:"rule,omitempty"`
	Reason string `json:"reason,omitempty"`
}

// OperationView describes a requested switchover, failover or restart of a group's primary, with node names in place of
// IDs.
type OperationView struct {
	ID    string             `json:"id"`
	Kind  fsm.OperationKind  `json:"kind"`
	From  string             `json:"from,omitempty"`
	To    string             `json:"to,omitempty"`
	Phase fsm.OperationPhase `json:"phase,omitempty"`
	By    string             `json:"by"`
	At    time.Time          `json:"at"`
	Due   time.Time          `json:"due,omitzero"` // the scheduled start time, if any
	Trust bool               `json:"trust,omitempty"`

	AcceptLoss bool `json:"accept_loss,omitempty"`
}

func newOperationView(s *fsm.State, op *fsm.Operation) *OperationView {
	if op == nil {
		return nil
	}
	return &OperationView{
		ID: op.ID, Kind: op.Kind, From: s.Name(op.From), To: s.Name(op.To), Phase: op.Phase,
		By: op.By.String(), At: op.At,
		Due: op.Due, Trust: op.Trust, AcceptLoss: op.AcceptLoss,
	}
}

// RaftView describes the Raft cluster, with node names in place of ids.
type RaftView struct {
	Leader string   `json:"leader"` // empty: none is known
	Term   uint64   `json:"term"`
	Voters []string `json:"voters"`
	// SlowestTickMS is the slowest commit of a lease renewal in the last minute.
	SlowestTickMS int64 `json:"slowest_tick_ms,omitempty"`
	LastContactMS int64 `json:"last_contact_ms,omitempty"` // how stale the state may be
}

// NewCluster builds the description of the cluster, including its problems, from one node's status. st.State must not
// be nil.
func NewCluster(st Status) Cluster {
	s := st.State
	c := Cluster{
		ClusterID: s.Cluster.ID, Incarnation: s.Cluster.Incarnation, AnsweredBy: st.Name, At: st.At, Index: s.Index,
		ClusterName: s.Cluster.Settings.Name,
		Members:     Members(st), Metadata: newMetadata(st.Metadata), ShowsGroups: s.ShowsGroups(),
		Raft: RaftView{
			Leader: s.Name(st.Raft.Leader), Term: st.Raft.Term, Voters: sortedNames(s, st.Raft.Voters()),
			SlowestTickMS: st.Raft.SlowestTick.Milliseconds(), LastContactMS: st.Raft.LastContact.Milliseconds(),
		},
	}
	for _, id := range s.GroupIDs() {
		c.Groups = append(c.Groups, newGroup(st, s.Groups[id]))
	}
	if _, exists := s.StandbySite(); exists {
		c.Sites = new(NewSites(st))
		for i, m := range c.Members {
			c.Members[i].Site = s.Nodes[m.ID].Site.String()
		}
	}
	c.Problems = findProblems(st, c)
	for _, p := range c.Problems {
		if p.affectsHealth() {
			c.HealthProblems = append(c.HealthProblems, p.Text)
		} else {
			c.Notes = append(c.Notes, p.Text)
		}
	}
	c.Healthy, c.Summary = len(c.HealthProblems) == 0, newSummary(st, c)
	return c
}

func newGroup(st Status, g fsm.Group) Group {
	s := st.State
	v := Group{
		ID: g.ID, Mode: g.Mode, Primary: s.Name(g.Lease.Holder), Open: g.IsOpen(), Epoch: g.Epoch.String(),
		Sync: describeSyncSet(s, g, g.Sync.Target()), Paused: g.AutoFailoverOff, Retired: g.Retired,
		Maintenance: g.Maintenance,
		Restore:     g.Restore,
		InTakeover:  !s.Cluster.Takeover.Stage.ManagesAllServers(),
		IsUnmanaged: !s.Cluster.Takeover.Stage.AllowsLeases() || isAwaitingAdoption(st, g),
		Degraded: g.Mode != fsm.Off && g.IsOpen() && g.InheritedSync == nil &&
			g.Sync.Target().K < min(g.RequiredStandbys(), countDirectStandbys(s, g)),
		Strict: g.Strict, SyncCount: g.RequiredStandbys(), SyncLag: g.SyncLag, CommitsBlocked: commitsWait(st, g),
		Archive: newArchive(s, g), Operation: newOperationView(s, g.Op), Planned: newOperationView(s, g.Scheduled),
		IsStale: st.IsStale(),
		HasNoSuccessor: len(s.Members(g.ID)) < 2 ||
			g.Mode != fsm.Off && g.IsOpen() && !g.Sync.Unknown && g.Sync.Target().K == 0,
	}
	if st.hasRebootedHolder(g) {
		v.Primary, v.Open = "", false
	}
	switch {
	case g.Failsafe && g.Eligible == nil:
		v.Failsafe = "on, but the primary has not applied it yet"
	case g.Failsafe:
		v.Failsafe = "on"
	}
	if !s.Cluster.Takeover.Stage.AllowsLeases() { // Only Patroni knows the primary and its synchronous standbys.
		v.Primary, v.Sync = "", "unknown"
	} else if inherited := g.InheritedSync; inherited != nil {
		v.Sync = describeSyncSet(s, g, fsm.SyncSet{K: inherited.K, S: slices.Sorted(maps.Keys(inherited.Names))})
	}
	if g.Sync.IsJoint() {
		for _, p := range g.Sync.Sets {
			v.Joint = append(v.Joint, describeSyncSet(s, g, p))
		}
	}
	if st.Raft.Leads && g.HasHolder() {
		v.EarlyFailoverObstacle = earlyFailoverObstacle(st, g)
		if g.IsOpen() && !g.Lease.Revoked {
			loss := predictHostLoss(st, g, g.Lease.Holder)
			v.HasNoSuccessor, v.FailoverForecast = !loss.Obstacle.IsZero(), describeTakeover(s, g, loss)
			v.EarlyFailoverObstacle = cmp.Or(v.EarlyFailoverObstacle, loss.Obstacle.String())
		}
		v.EarlyFailover = "yes"
		if v.EarlyFailoverObstacle != "" {
			v.EarlyFailover = "no: " + v.EarlyFailoverObstacle
		}
	}
	if p, ok := st.LeaderDecisions[g.ID]; ok {
		v.Rule, v.Reason = p.Rule+" "+p.Name, p.Reason
	}
	return v
}

// countDirectStandbys counts the group's standbys that could become synchronous. Cascading standbys and standbys with
// the tag nosync are not counted.
func countDirectStandbys(s *fsm.State, g fsm.Group) (n int) {
	for _, m := range s.Members(g.ID) {
		if m.ID != g.Lease.Holder && !s.EffectiveTags(m).NoSync && !m.Report.Cascades {
			n++
		}
	}
	return n
}

// commitsWait reports whether commits are blocked because too few synchronous standbys are alive and streaming. This
// applies only to a group whose primary must not commit alone.
func commitsWait(st Status, g fsm.Group) bool {
	if !g.HasHolder() || !st.State.NeedsStandby(g) {
		return false
	}
	// A standby behind a firewall still reports that it streams.
	_, isSilent := st.Silence(g.Lease.Holder)
	if !isSilent && st.reportOf(st.State.Nodes[g.Lease.Holder]).Conditions.Has(fsm.StandbysAbsent) {
		return true
	}
	// The standbys need a moment to follow a new primary. Without a Raft leader, their reports are outdated.
	if !g.IsStrict() && (!g.IsSyncEstablished() || isSilent || st.hasNoRaftLeader()) {
		return false
	}
	// The acknowledgment of a first commit can precede the report of the standby that has sent it.
	opened := st.lastEvent(g.ID, fsm.EventOpened, "")
	areReportsPending := opened.Epoch == g.Epoch && opened.Cause == fsm.CauseFirstCommit &&
		st.At.Sub(opened.At).Abs() < silentAfter
	target, n := g.Sync.Target(), 0
	for _, id := range target.S {
		if _, isDown := st.Silence(id); st.isKnownToStream(g, id) || areReportsPending && !isDown {
			n++
		}
	}
	return n < min(target.K, st.State.MinStandbys(g, g.Lease.Holder))
}

// isKnownToStream reports whether there is present evidence that a standby streams from the group's primary. The
// standby's report counts only while the standby sends keepalives, because a dead node's last report never changes.
func (st Status) isKnownToStream(g fsm.Group, id fsm.NodeID) bool {
	if st.hasNoRaftLeader() && st.Node == g.Lease.Holder && st.Self != nil { // No report arrives without a leader.
		return slices.ContainsFunc(st.Self.Postgres.Senders, func(s Sender) bool { return s.Node == id && s.Streaming })
	}
	_, isSilent := st.Silence(id)
	if len(st.SinceKeepalive) > 0 { // A follower may have fetched these times from the leader.
		ago, isSeen := st.SinceKeepalive[id]
		isSilent = isSilent || !isSeen || ago > silentAfter
	}
	return !isSilent && st.reportOf(st.State.Nodes[id]).StreamsIn(g.Epoch)
}

func describeSyncSet(s *fsm.State, g fsm.Group, p fsm.SyncSet) string {
	switch order := decide.SyncOrder(s, g, p.S); {
	case p.K == 0:
		return "no standby"
	case order != nil:
		return fmt.Sprintf("the first %d of (%s)", p.K, s.JoinNames(order))
	}
	return fmt.Sprintf("any %d of (%s)", p.K, strings.Join(sortedNames(s, p.S), ", "))
}

func sortedNames(s *fsm.State, ids []fsm.NodeID) (names []string) {
	for _, id := range ids {
		names = append(names, s.Name(id))
	}
	slices.Sort(names)
	return names
}

// GroupNames returns a text such as "groups are 0, 1, 2", for the error message about an unknown group.
func GroupNames(cluster Cluster) string {
	if !cluster.ShowsGroups {
		return "this cluster does not use Citus, so omit --group"
	}
	var ids []string
	for _, g := range cluster.Groups {
		ids = append(ids, strconv.Itoa(int(g.ID)))
	}
	return "groups are " + strings.Join(ids, ", ")
}

// FormatTitle returns the cluster's name, if it has one, and its ID.
func (c Cluster) FormatTitle() string {
	if c.ClusterName == "" {
		return c.ClusterID
	}
	return c.ClusterName + " (" + c.ClusterID + ")"
}
