package api

import (
	"cmp"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/obs"
	"matriarch/internal/view"
)

// patroniVersion is the Patroni whose interface is followed; as a number in the metrics.
const (
	patroniVersion       = "4.1.4"
	patroniVersionNumber = 40104
)

// node is the body of /patroni and of every health check.
type node struct {
	State             string         `json:"state"`
	PostmasterStarted string         `json:"postmaster_start_time,omitempty"`
	Role              string         `json:"role"` // primary, replica or arbiter
	ServerVersion     int            `json:"server_version,omitempty"`
	Xlog              *xlog          `json:"xlog,omitempty"`
	Timeline          fsm.Timeline   `json:"timeline"` // the last known; 0: none yet
	ReplicationState  string         `json:"replication_state,omitempty"`
	SyncStandby       bool           `json:"sync_standby,omitempty"`
	QuorumStandby     bool           `json:"quorum_standby,omitempty"`
	Replication       []sender       `json:"replication,omitempty"`
	Pause             bool           `json:"pause,omitempty"`
	ClusterUnlocked   bool           `json:"cluster_unlocked,omitempty"`
	LastSeen          int64          `json:"dcs_last_seen"`
	Tags              map[string]any `json:"tags,omitempty"`
	PendingRestart    bool           `json:"pending_restart,omitempty"`
	PendingReason     reasons        `json:"pending_restart_reason,omitempty"`
	ScheduledRestart  *scheduled     `json:"scheduled_restart,omitempty"`
	WatchdogFailed    bool           `json:"watchdog_failed,omitempty"`
	Failsafe          bool           `json:"failsafe_mode_is_active,omitempty"`
	SystemID          string         `json:"database_system_identifier,omitempty"`
	Patroni           patroniInfo    `json:"patroni"`

	Group          fsm.GroupID `json:"group"`
	Epoch          string      `json:"epoch,omitempty"` // of the group's lease
	LeaseRemaining int64       `json:"lease_remaining_ms"`
	Fence          string      `json:"fence,omitempty"`
	Sick           string      `json:"sick,omitempty"`      // the reason, as in the metric
	SickText       string      `json:"sick_text,omitempty"` // the same in words
	Rule           string      `json:"rule,omitempty"`
	Reason         string      `json:"reason,omitempty"`
	Raft           raft        `json:"raft"`
}

type xlog struct {
	Location   *fsm.LSN `json:"location,omitempty"`
	Received   *fsm.LSN `json:"received_location,omitempty"`
	Replayed   *fsm.LSN `json:"replayed_location,omitempty"`
	ReplayedAt string   `json:"replayed_timestamp,omitempty"` // when the last commit was made that is replayed
	Paused     *bool    `json:"paused,omitempty"`
}

type sender struct {
	ApplicationName string `json:"application_name"`
	State           string `json:"state"`
	SyncState       string `json:"sync_state"`
	SyncPriority    int    `json:"sync_priority"`
	Lag             int64  `json:"lag"`
}

// reasons are the settings that wait for a restart, by name.
type reasons map[string]waits

type waits struct {
	Old string `json:"old_value"`
	New string `json:"new_value"`
}

func reasonsOf(r fsm.Report) reasons {
	out := reasons{}
	for _, c := range r.Conditions {
		switch name, current, pending, isVisible := c.Args[0], c.Args[1], c.Args[2], c.Args[3] != ""; {
		case c.Code != fsm.RestartPending:
		case isVisible:
			out[name] = waits{current, cmp.Or(pending, "its default")}
		default: // The report omits values that viewers must not see.
			out[name] = waits{}
		}
	}
	return out
}

// scheduled is a restart that waits for its time.
type scheduled struct {
	At string `json:"schedule"`
}

// plannedRestart is what is planned for a node's PostgreSQL: only primaries are restarted at a time.
func plannedRestart(g fsm.Group, id fsm.NodeID) *scheduled {
	if g.Planned == nil || g.Planned.Kind != fsm.Restart || g.Lease.Holder != id {
		return nil
	}
	return &scheduled{isoformat(g.Planned.Due)}
}

// The spellings of times that Patroni's clients know.
const (
	postgresTime = "2006-01-02 15:04:05.000000-07:00"
	isoTime      = "2006-01-02T15:04:05-07:00"
)

func isoformat(t time.Time) string { return t.UTC().Format(isoTime) }

type patroniInfo struct {
	Version string `json:"version"`
	Scope   string `json:"scope"`
	Name    string `json:"name"`
}

type raft struct {
	Leader  string `json:"leader"`
	Term    uint64 `json:"term"`
	State   string `json:"state"`
	Applied uint64 `json:"applied"`
}

func nodeStatus(st view.Status) node {
	out := node{
		State: obs.StateStarting.String(), Role: "replica", LastSeen: lastSeen(st).Unix(), Patroni: patroniInfo{Version: patroniVersion, Name: st.Name},
		Raft: raft{Term: st.Raft.Term, State: st.Raft.State, Applied: st.Raft.Applied, Leader: string(st.Raft.Leader)},
	}
	n, member := st.OwnNode()
	if st.State != nil {
		out.Patroni.Scope = obs.Scope(st.State.Cluster.ID)
		out.Raft.Leader = st.State.Name(st.Raft.Leader)
	}
	if member && !n.Arbiter() {
		g := st.State.Groups[n.Group]
		out.Group, out.Tags, out.SystemID, out.Pause, out.ClusterUnlocked = n.Group, view.TagMap(n.Tags), g.SystemID, isPaused(g), !g.Held()
		out.ScheduledRestart = plannedRestart(g, n.ID)
		if g.Held() {
			out.Epoch = g.Epoch.String()
		}
	}
	if st.Self != nil {
		fillSelf(&out, st)
	}
	if n.Arbiter() {
		out.State, out.Role, out.Group, out.Tags = string(st.Self.Report.State), "arbiter", n.Group, view.TagMap(n.Tags)
	}
	return out
}

// isPaused is Patroni's pause: no other primary is chosen.
func isPaused(g fsm.Group) bool { return g.Paused || g.Maintenance != nil }

func fillSelf(out *node, st view.Status) {
	self := st.Self
	r := self.Report
	out.State, out.LeaseRemaining, out.Fence = stateOf(st).String(), self.LeaseLeft.Milliseconds(), view.FenceOf(r)
	out.Failsafe = failsafeActive(st)
	out.Sick, out.SickText = string(r.Fault().Code), view.Describe(r.Fault())
	out.Rule, out.Reason, out.PendingRestart, out.PendingReason = self.Rule+" "+self.Name, self.Reason, r.Pending, reasonsOf(r)
	out.WatchdogFailed = r.Conditions.Has(fsm.WatchdogFailed)
	if t := self.Processes.PostmasterStarted; !t.IsZero() && self.Postmaster != 0 {
		out.PostmasterStarted = t.UTC().Format(postgresTime)
	}
	out.ServerVersion, out.Timeline = r.PGVersion, r.Timeline
	if !self.Postgres.Reachable {
		return
	}
	if !self.Postgres.InRecovery {
		out.Role, out.Xlog, out.Replication = "primary", &xlog{Location: &r.Replay}, senders(st)
		return
	}
	out.Xlog = &xlog{Received: &r.Receive, Replayed: &r.Replay, Paused: &self.Postgres.Replay.Paused}
	if at := self.Postgres.Replay.At; !at.IsZero() {
		out.Xlog.ReplayedAt = at.UTC().Format(postgresTime)
	}
	out.ReplicationState = replicationState(self)
	out.QuorumStandby, _ = inQuorum(st, nil)
	out.SyncStandby, _ = hasEveryCommit(st, nil)
}

func failsafeActive(st view.Status) bool {
	return st.Self != nil && st.Self.Failsafe != nil && st.Self.Failsafe.Active
}

// failsafe is the body of /failsafe: what the node itself knows, since the replicated state stands still when it matters.
type failsafe struct {
	On             bool              `json:"failsafe"`
	Active         bool              `json:"failsafe_active"` // the primary here is up on the members' words
	Since          *time.Time        `json:"since,omitempty"`
	LeaseRemaining int64             `json:"lease_remaining_ms"`
	Reason         string            `json:"reason,omitempty"`
	Without        map[string]string `json:"without,omitempty"`           // members that did not pledge when last asked, and why
	WordRemaining  int64             `json:"word_remaining_ms,omitempty"` // how long this node's own word to another primary binds it
}

func failsafeView(st view.Status) failsafe {
	var out failsafe
	if st.Self == nil {
		return out
	}
	out.LeaseRemaining = st.Self.LeaseLeft.Milliseconds()
	f := st.Self.Failsafe
	if f == nil {
		return out
	}
	out.On, out.Active, out.WordRemaining, out.Reason = f.On, f.Active, f.PledgeLeft.Milliseconds(), f.Rule+" "+f.Name
	if f.Active {
		out.Since = &f.Since
	}
	for id, why := range f.Refusals {
		if out.Without == nil {
			out.Without = map[string]string{}
		}
		out.Without[st.State.Name(id)] = why
	}
	return out
}

// senders are the standbys as pg_stat_replication shows them.
func senders(st view.Status) []sender {
	n, _ := st.OwnNode()
	var g fsm.Group
	var order []fsm.NodeID
	if st.State != nil {
		g = st.State.Groups[n.Group]
		order = decide.SyncOrder(st.State, g, g.Sync.Target().S)
	}
	var out []sender
	for _, x := range st.Self.Postgres.Senders {
		s := sender{ApplicationName: string(x.Node), State: "missing", SyncState: "async", Lag: x.Lag}
		if st.State != nil {
			s.ApplicationName = st.State.Name(x.Node)
		}
		if x.Streaming {
			s.State = "streaming"
		}
		switch i := slices.Index(order, x.Node); {
		case i >= 0:
			s.SyncState, s.SyncPriority = "potential", i+1
			if i < g.Sync.Target().K {
				s.SyncState = "sync"
			}
		case order == nil && g.Sync.Target().Has(x.Node):
			s.SyncState, s.SyncPriority = "quorum", 1
		}
		out = append(out, s)
	}
	return out
}

// lastSeen is when the control plane last answered.
func lastSeen(st view.Status) time.Time { return st.At.Add(-st.Raft.LastContact) }

// stateOf is what PostgreSQL does, in Patroni's words.
func stateOf(st view.Status) obs.PostgresState {
	switch {
	case st.Self == nil:
		return obs.StateStarting
	case st.Self.Postgres.Reachable:
		return obs.StateRunning
	case st.Self.Postmaster != 0:
		return obs.StateStarting
	}
	switch st.Self.Job {
	case fsm.StateCloning:
		return obs.StateCreatingReplica
	case fsm.StateInitializing:
		return obs.StateInitDB
	}
	return obs.StateStopped
}

func patroniMetrics(st view.Status) obs.Patroni {
	p := obs.Patroni{Version: patroniVersionNumber, ConsensusSeen: lastSeen(st), State: stateOf(st)}
	if n, ok := st.OwnNode(); ok {
		g := st.State.Groups[n.Group]
		p.ClusterUnlocked, p.Paused = !g.Held(), isPaused(g)
	}
	p.Primary, _ = st.Writable()
	if st.Self == nil {
		return p
	}
	p.FailsafeActive = failsafeActive(st)
	r := st.Self.Report
	p.PostmasterStart, p.PendingRestart = st.Self.Processes.PostmasterStarted, r.Pending
	p.PostgresRunning = running(st)
	if !p.PostgresRunning {
		return p
	}
	p.ServerVersion, p.Timeline = r.PGVersion, r.Timeline
	if !st.Self.Postgres.InRecovery {
		p.Location = r.Replay
		return p
	}
	p.Replica, p.Streaming, p.ReceivedLocation, p.ReplayedLocation = true, st.Self.Postgres.Streaming, r.Receive, r.Replay
	p.ReplayPaused, p.ReplayedTime = st.Self.Postgres.Replay.Paused, st.Self.Postgres.Replay.At
	p.InArchiveRecovery = !p.Streaming && r.Follows()
	p.QuorumStandby, _ = inQuorum(st, nil)
	p.SyncStandby, _ = hasEveryCommit(st, nil)
	return p
}

// historyView lists the switches of timelines of the node's group as Patroni does: timeline left, position, reason, time, new primary.
func historyView(st view.Status) any {
	out := [][]any{}
	n, ok := st.OwnNode()
	if !ok {
		return out
	}
	for _, gr := range st.State.Groups[n.Group].Grants {
		if gr.Parent == 0 || gr.Parent == gr.Timeline {
			continue
		}
		at := ""
		for _, h := range st.State.History[n.Group] {
			if h.Kind == fsm.EventPromoted && h.Epoch == gr.Epoch {
				at = h.At.UTC().Format(time.RFC3339Nano)
			}
		}
		out = append(out, []any{gr.Parent, gr.Fork, "no recovery target specified", at, st.State.Name(gr.Holder)})
	}
	return out
}
