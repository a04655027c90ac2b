package view

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent/nodeprogress"
	"matriarch/internal/util/progress"
)

// These are the values of Member.Role.
const (
	RolePrimary       = "Primary"
	RoleSyncStandby   = "Sync Standby"   // In the mode on, commits wait for it.
	RoleQuorumStandby = "Quorum Standby" // In the mode quorum, it is in the synchronous set.
	RoleStandby       = "Standby"
	RoleFormerPrimary = "Former Primary" // It has lost the lease, and is not known to run as a standby.
	RoleArbiter       = "Arbiter"        // it has no PostgreSQL, and no group
	RoleUnmanaged     = "Unmanaged"      // Patroni manages the server.
)

// silentAfter is how long a node may send no keepalive before it is shown as silent.
const silentAfter = 3 * time.Second

// Member describes one node, as a row of 'matriarch list' shows it.
type Member struct {
	Group      fsm.GroupID   `json:"group"` // fsm.NoGroup: an arbiter
	Name       string        `json:"member"`
	ID         fsm.NodeID    `json:"id"`
	Host       string        `json:"host"` // host:port of PostgreSQL
	Peer       string        `json:"peer"`
	API        string        `json:"api"`
	Role       string        `json:"role"`
	State      fsm.NodeState `json:"state"` // a state that decisions depend on, or else a phrase for display
	Timeline   fsm.Timeline  `json:"tl"`
	ReceiveLSN string        `json:"receive_lsn,omitempty"`
	// ReceiveLag and ReplayLag are in bytes. They are nil for a primary, and if they are unknown.
	ReceiveLag     *int64         `json:"receive_lag,omitempty"`
	ReplayLSN      string         `json:"replay_lsn,omitempty"`
	ReplayLag      *int64         `json:"replay_lag,omitempty"`
	Tags           map[string]any `json:"tags,omitempty"`
	Zone           string         `json:"zone,omitempty"`
	Site           string         `json:"site,omitempty"` // Site is set only if the cluster has two sites.
	Version        string         `json:"version,omitempty"`
	Fence          string         `json:"fence,omitempty"`
	PendingRestart bool           `json:"pending_restart,omitempty"`
	// PendingSettings lists the parameters that need a restart, with their current and new values.
	PendingSettings string `json:"pending_settings,omitempty"`
	SetAside        int    `json:"set_aside,omitempty"`
	Delay           string `json:"delay,omitempty"` // recovery_min_apply_delay of a standby
	// Upstream is the standby from which this member streams. It is empty if the member streams from the primary.
	Upstream        string       `json:"upstream,omitempty"`
	Fallback        string       `json:"fallback,omitempty"`   // why the tag replicatefrom is not followed
	Slots           string       `json:"slots,omitempty"`      // the problems of its replication slots
	Login           string       `json:"login,omitempty"`      // the problems that prevent logins
	Copied          int64        `json:"copied,omitempty"`     // the bytes that a running clone has copied
	ToCopy          int64        `json:"to_copy,omitempty"`    // the total bytes of that clone
	WhyIneligible   string       `json:"ineligible,omitempty"` // why it cannot be promoted now
	Failure         string       `json:"failure,omitempty"`    // why its agent's actions keep failing
	SettingWarnings []string     `json:"warnings,omitempty"`   // the problems of its PostgreSQL settings
	Fault           string       `json:"fault,omitempty"`      // why it is unhealthy, with a hint
	Watchdog        string       `json:"watchdog,omitempty"`   // mode and state
	Silent          bool         `json:"silent,omitempty"`     // Its keepalives are overdue.
	Suffrage        fsm.Suffrage `json:"suffrage,omitempty"`

	Progress progress.Stats `json:"progress,omitzero"` // of a clone, a rewind or a long replay
}

// Members returns all nodes, sorted by group, with the arbiters last. Within a group the primary comes first, then the
// synchronous standbys, then the other standbys. Ties are sorted by name.
func Members(st Status) []Member {
	s := st.State
	out := make([]Member, 0, len(s.Nodes))
	for _, id := range s.NodeIDs() {
		out = append(out, newMember(st, s.Nodes[id]))
	}
	arbitersLast := map[string]int{RoleArbiter: 1}
	byRole := map[string]int{
		RolePrimary: 0, RoleSyncStandby: 1, RoleQuorumStandby: 1, RoleStandby: 2, RoleFormerPrimary: 2,
		RoleUnmanaged: 3,
	}
	slices.SortFunc(out, func(a, b Member) int {
		return cmp.Or(arbitersLast[a.Role]-arbitersLast[b.Role], cmp.Compare(a.Group, b.Group),
			byRole[a.Role]-byRole[b.Role], cmp.Compare(a.Name, b.Name))
	})
	return out
}

func newMember(st Status, n fsm.Node) Member {
	g := st.State.Groups[n.Group]
	r, isLeaderless := st.reportOf(n), st.hasNoRaftLeader()
	if st.State.IsPassive(n) { // The standby site copies slots only during a site switchover.
		isMissingCopy := func(c fsm.Condition) bool { return c.Is(fsm.SlotCopiesMissing) }
		r.Conditions = slices.DeleteFunc(slices.Clone(r.Conditions), isMissingCopy)
	}
	m := Member{
		Group: n.Group, Name: n.Name, ID: n.ID, Host: n.Postgres, Peer: n.Peer, API: n.API, Role: roleOf(st.State, n),
		State: fsm.NodeState(cmp.Or(r.State.Phrase(), "no report yet")), Timeline: r.Timeline,
		Tags: TagMap(n.Tags), Zone: n.Zone, Version: n.Version, Suffrage: st.Raft.Suffrage[n.ID], Fence: FenceOf(r),
		PendingRestart: r.PendingRestart, SetAside: r.SetAsideCount, Delay: r.Delay, Copied: r.Copied, ToCopy: r.ToCopy,

		Fault:           r.Fault().String(),
		Failure:         DescribeFailure(r),
		Watchdog:        r.Conditions.Find(fsm.WatchdogEnabled, fsm.WatchdogFailed).String(),
		Slots:           describeProblem(r.Conditions, "slots", problemSlotUnsafe),
		Login:           describeProblem(r.Conditions, "login"),
		WhyIneligible:   describeProblem(r.Conditions, "cannot-promote"),
		PendingSettings: describeProblem(r.Conditions, "restart-pending"),
		SettingWarnings: SettingWarnings(r.Conditions),
	}
	if ago, known := st.Silence(n.ID); known {
		m.Silent, m.State = true, "silent"
		if ago > 0 {
			m.State = fsm.NodeState("silent for " + fsm.FormatDuration(ago.Round(time.Second)))
		}
	}
	if m.Role == RolePrimary && st.hasRebootedHolder(g) {
		m.Role = RoleFormerPrimary
	}
	if isLeaderless && n.ID != st.Node {
		m.Silent, m.State = true, "unknown" // Only a leader gets keepalives.
	}
	if !m.Silent {
		m.Progress = nodeprogress.OfReport(r)
	}
	if m.State == fsm.StateStreaming {
		m.Upstream, m.Fallback = st.State.Name(r.Via), describeProblem(r.Conditions, "upstream-unused")
	}
	if r.Receive != 0 { // After a start, PostgreSQL reports the beginning of the current segment.
		r.Receive = max(r.Receive, r.Replay)
	}
	if r.Receive != 0 && m.Role != RolePrimary { // A promoted standby still reports this position.
		m.ReceiveLSN = r.Receive.String()
	}
	if r.Replay != 0 {
		m.ReplayLSN = r.Replay.String()
	}
	if end := st.State.Nodes[g.Lease.Holder].Report.Replay; end != 0 && !isLeaderless && m.Role != RolePrimary {
		m.ReceiveLag, m.ReplayLag = lagBehind(end, r.Receive), lagBehind(end, r.Replay)
	}
	if lag, ok := st.Lags[n.ID]; ok {
		m.ReceiveLag, m.ReplayLag = &lag.Flush, &lag.Replay
	}
	return m
}

// reportOf returns the last report of the node n about its PostgreSQL. While there is no Raft leader, the reports in
// the cluster state are stale. reportOf then returns an empty report, unless n is the node that produced this status.
func (st Status) reportOf(n fsm.Node) fsm.Report {
	switch {
	case !st.hasNoRaftLeader():
		return n.Report
	case n.ID == st.Node && st.Self != nil:
		return st.Self.Report
	}
	return fsm.Report{}
}

// hasNoRaftLeader reports whether the node that produced this status has been without a Raft leader for longer than the
// timeout silentAfter.
func (st Status) hasNoRaftLeader() bool {
	return st.Raft.Leader == "" && (st.Raft.LastContact <= 0 || st.Raft.LastContact > silentAfter)
}

// FirstKeepaliveWithin is the time in which a new Raft leader receives a keepalive from every healthy node. A node
// without a lease sends a keepalive at least every 1.25 s.
const FirstKeepaliveWithin = decide.AliveWithin

// AwaitsFirstKeepalives reports whether st comes from a new Raft leader that is still waiting for the first
// keepalive of some node. Silence may then be true for a healthy node.
func (st Status) AwaitsFirstKeepalives() bool {
	isNew := st.Raft.LeadingFor > 0 && st.Raft.LeadingFor < FirstKeepaliveWithin
	return isNew && len(st.SinceKeepalive) < len(st.State.Nodes)
}

// IsStale reports whether st may be out of date, because it does not come from the Raft leader or comes from a
// superseded cluster.
func (st Status) IsStale() bool { return !st.Raft.Leads || st.Superseded != nil }

// IsKnownSilent reports whether a node is silent, although it has had time to find the current Raft leader.
func (st Status) IsKnownSilent(n fsm.Node) bool {
	_, isSilent := st.Silence(n.ID)
	return isSilent && st.Raft.LeadingFor > 2*silentAfter
}

// Silence returns the time since a node's last keepalive, and whether its keepalives are overdue. If the current Raft
// leader has never received a keepalive from the node, the duration is 0. If st comes from a Raft follower, Silence
// knows only about the members of that follower's own group.
func (st Status) Silence(n fsm.NodeID) (time.Duration, bool) {
	if !st.Raft.Leads {
		ago := st.SilentMembers[n]
		return ago, ago > silentAfter
	}
	if len(st.SinceKeepalive) == 0 {
		return 0, false
	}
	ago, isKnown := st.SinceKeepalive[n]
	return ago, !isKnown || ago > silentAfter
}

// IsUnfenced reports whether n is a former primary that may still accept writes. That is the case if the node sends no
// keepalives, and its last report showed that the sentinel could not be relied on to stop PostgreSQL.
func (st Status) IsUnfenced(n fsm.Node) bool {
	_, silent := st.Silence(n.ID)
	hasLostLease := n.Report.Role == fsm.RolePrimary && st.State.Groups[n.Group].Lease.Holder != n.ID
	return silent && hasLostLease && FenceOf(n.Report) != ""
}

// hasRebootedHolder reports whether a group's lease belongs to a primary that has ended with its host's previous boot.
func (st Status) hasRebootedHolder(g fsm.Group) bool {
	return g.HasHolder() && !g.Lease.Revoked && st.LeaderDecisions[g.ID].Class == decide.ClassAwaitingLeaseEnd
}

func roleOf(s *fsm.State, n fsm.Node) string {
	switch {
	case n.IsArbiter():
		return RoleArbiter
	case n.Report.State == fsm.StateStandingBy:
		return RoleUnmanaged
	case s.Groups[n.Group].Lease.Holder == n.ID:
		return RolePrimary
	case isFormerPrimary(s.Groups[n.Group], n):
		return RoleFormerPrimary
	}
	return StandbyRole(s, n)
}

// isFormerPrimary reports whether a member without the lease has yet to return as a standby. The report of a stopped
// server has no role, so such a member counts if it was the previous primary and is no synchronous standby now.
func isFormerPrimary(g fsm.Group, n fsm.Node) bool {
	if n.Report.Role != "" { // A server that was promoted outside Matriarch has no epoch.
		return n.Report.Role == fsm.RolePrimary && !n.Report.Epoch.IsZero()
	}
	for _, grant := range slices.Backward(g.Grants) {
		if grant.Holder != g.Lease.Holder && grant.Timeline != 0 {
			return grant.Holder == n.ID && (!g.IsOpen() || !g.Sync.Has(n.ID))
		}
	}
	return false
}

// StandbyRole returns RoleSyncStandby, RoleQuorumStandby or RoleStandby, with the meanings that these have in Patroni.
// In the mode on, only the first standbys of the synchronous set are synchronous. The others are potential.
func StandbyRole(s *fsm.State, n fsm.Node) string {
	g := s.Groups[n.Group]
	sync := g.Sync
	if inherited := g.InheritedSync; inherited != nil {
		sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(inherited.K, slices.Collect(maps.Keys(inherited.Names))...)}
	}
	doesNotWait := func(set fsm.SyncSet) bool {
		return !set.Has(n.ID) || slices.Index(decide.SyncOrder(s, g, set.S), n.ID) >= set.K
	}
	switch {
	case sync.Unknown || !sync.Target().Has(n.ID):
		return RoleStandby
	case g.Mode != fsm.On:
		return RoleQuorumStandby
	case slices.ContainsFunc(sync.Sets, doesNotWait): // A standby that is joining the set may still be behind.
		return RoleStandby
	}
	return RoleSyncStandby
}

// isOutsideSyncSet reports whether m is a standby that commits cannot wait for. That excludes a potential standby.
func (m Member) isOutsideSyncSet(g fsm.Group) bool {
	isStandby := m.Role == RoleStandby || m.Role == RoleFormerPrimary
	return isStandby && (g.Sync.Unknown || !g.Sync.Target().Has(m.ID))
}

// lagBehind returns the number of bytes by which a position is behind the primary, or nil if the position is unknown.
func lagBehind(primary, position fsm.LSN) *int64 {
	if position == 0 {
		return nil
	}
	return new(max(int64(primary)-int64(position), 0))
}

// TagMap returns the tags that are set, by their names in the configuration file.
func TagMap(t fsm.Tags) map[string]any {
	out := map[string]any{}
	for k, v := range t.User {
		out[k] = v
	}
	for k, on := range map[string]bool{
		"nofailover": t.NoFailover, "nosync": t.NoSync, "noloadbalance": t.NoLoadBalance, "clonefrom": t.CloneFrom,
		"never_voter": t.NeverVoter,
		"nostream":    t.NoStream,
	} {
		if on {
			out[k] = true
		}
	}
	if t.ReplicateFrom != "" {
		out["replicatefrom"] = t.ReplicateFrom
	}
	if t.FailoverPriority > 1 {
		out["failover_priority"] = t.FailoverPriority
	}
	if t.SyncPriority > 0 {
		out["sync_priority"] = t.SyncPriority
	}
	return out
}
