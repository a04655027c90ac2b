package rest

import (
	"cmp"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/api/metrics"
	"matriarch/internal/view"
)

// These constants give the version of Patroni whose API this package implements. The metrics use the numeric form.
const (
	patroniVersion       = "4.1.4"
	patroniVersionNumber = 40104
)

// nodeStatus is the response to GET /patroni and to every health check.
type nodeStatus struct {
	State             string            `json:"state"`
	PostmasterStarted string            `json:"postmaster_start_time,omitempty"`
	Role              string            `json:"role"` // primary, replica or arbiter
	ServerVersion     int               `json:"server_version,omitempty"`
	Xlog              *xlog             `json:"xlog,omitempty"`
	Timeline          fsm.Timeline      `json:"timeline"` // the last known timeline, or 0
	ReplicationState  string            `json:"replication_state,omitempty"`
	SyncStandby       bool              `json:"sync_standby,omitempty"`
	QuorumStandby     bool              `json:"quorum_standby,omitempty"`
	Replication       []sender          `json:"replication,omitempty"`
	Pause             bool              `json:"pause,omitempty"`
	ClusterUnlocked   bool              `json:"cluster_unlocked,omitempty"`
	LastSeen          int64             `json:"dcs_last_seen"`
	Tags              map[string]any    `json:"tags,omitempty"`
	PendingRestart    bool              `json:"pending_restart,omitempty"`
	PendingReason     pendingChanges    `json:"pending_restart_reason,omitempty"`
	ScheduledRestart  *scheduledRestart `json:"scheduled_restart,omitempty"`
	WatchdogFailed    bool              `json:"watchdog_failed,omitempty"`
	Failsafe          bool              `json:"failsafe_mode_is_active,omitempty"`
	SystemID          string            `json:"database_system_identifier,omitempty"`
	Patroni           patroniInfo       `json:"patroni"`

	Group          fsm.GroupID `json:"group"`
	Epoch          string      `json:"epoch,omitempty"` // of the group's lease
	LeaseRemaining int64       `json:"lease_remaining_ms"`
	Fence          string      `json:"fence,omitempty"`
	FaultCode      string      `json:"fault,omitempty"`      // the code of the node's fault
	FaultText      string      `json:"fault_text,omitempty"` // the fault in English
	Rule           string      `json:"rule,omitempty"`
	Reason         string      `json:"reason,omitempty"`
	Raft           raftStatus  `json:"raft"`
}

type xlog struct {
	Location   *fsm.LSN `json:"location,omitempty"`
	Received   *fsm.LSN `json:"received_location,omitempty"`
	Replayed   *fsm.LSN `json:"replayed_location,omitempty"`
	ReplayedAt string   `json:"replayed_timestamp,omitempty"` // the time of the last replayed commit
	Paused     *bool    `json:"paused,omitempty"`
}

type sender struct {
	ApplicationName string `json:"application_name"`
	State           string `json:"state"`
	SyncState       string `json:"sync_state"`
	SyncPriority    int    `json:"sync_priority"`
	Lag             int64  `json:"lag"`
}

// pendingChanges holds the parameters that wait for a restart, by name.
type pendingChanges map[string]pendingChange

type pendingChange struct {
	Old string `json:"old_value"`
	New string `json:"new_value"`
}

func listPendingChanges(r fsm.Report) pendingChanges {
	out := pendingChanges{}
	for _, c := range r.Conditions.PendingChanges() {
		var change pendingChange
		if c.HasValues {
			change = pendingChange{c.Current, cmp.Or(c.Pending, "its default")}
		}
		out[c.Parameter] = change
	}
	return out
}

type scheduledRestart struct {
	At string `json:"schedule"`
}

// scheduledRestartOf returns a node's scheduled restart, or nil. Restarts can be scheduled only for a primary.
func scheduledRestartOf(g fsm.Group, id fsm.NodeID) *scheduledRestart {
	if g.Scheduled == nil || g.Scheduled.Kind != fsm.Restart || g.Lease.Holder != id {
		return nil
	}
	return &scheduledRestart{g.Scheduled.Due.UTC().Format(isoTime)}
}

// isoTime is the format of a scheduled time in Patroni's answers.
const isoTime = "2006-01-02T15:04:05-07:00"

// formatPostgresTime returns a time as PostgreSQL prints it, or "" for the zero time.
func formatPostgresTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02 15:04:05.000000-07:00")
}

type patroniInfo struct {
	Version string `json:"version"`
	Scope   string `json:"scope"`
	Name    string `json:"name"`
}

type raftStatus struct {
	Leader  string `json:"leader"`
	Term    uint64 `json:"term"`
	State   string `json:"state"`
	Applied uint64 `json:"applied"`
}

func buildNodeStatus(st view.Status) nodeStatus {
	n, isMember := st.OwnNode()
	g := ownGroup(st)
	out := nodeStatus{
		State: postgresState(st).String(), Role: "replica", LastSeen: lastSeen(st).Unix(),
		Patroni: patroniInfo{Version: patroniVersion, Name: st.Name},
		Raft:    raftStatus{string(st.Raft.Leader), st.Raft.Term, st.Raft.State, st.Raft.Applied},
	}
	if st.State != nil {
		out.Patroni.Scope = st.State.Cluster.DisplayName()
		out.Raft.Leader = st.State.Name(st.Raft.Leader)
	}
	if isMember {
		out.Group = n.Group
		out.Tags = view.TagMap(n.Tags)
		out.SystemID = g.SystemID
		out.Pause, out.ClusterUnlocked = g.IsPaused(), !g.HasHolder() && !n.IsArbiter()
		out.ScheduledRestart = scheduledRestartOf(g, n.ID)
	}
	if g.HasHolder() {
		out.Epoch = g.Epoch.String()
	}
	if st.Self != nil {
		out.addObservations(st)
	}
	if n.IsArbiter() {
		out.State, out.Role = string(st.Self.Report.State), "arbiter"
	}
	return out
}

// addObservations fills the fields that the node's agent has observed locally, such as WAL positions and the remaining
// lease time. st.Self must not be nil.
func (out *nodeStatus) addObservations(st view.Status) {
	self, r := st.Self, st.Self.Report
	out.LeaseRemaining = self.LeaseLeft.Milliseconds()
	out.Fence = view.FenceOf(r)
	out.Failsafe = isFailsafeActive(self)
	out.FaultCode, out.FaultText = string(r.Fault().Code), r.Fault().String()
	out.Rule, out.Reason = self.Rule+" "+self.Name, self.Reason
	out.PendingRestart, out.PendingReason = r.PendingRestart, listPendingChanges(r)
	out.WatchdogFailed = r.Conditions.Has(fsm.WatchdogFailed)
	out.ServerVersion, out.Timeline = r.PGVersion, r.Timeline
	if self.Postmaster != 0 {
		out.PostmasterStarted = formatPostgresTime(self.Processes.PostmasterStarted)
	}
	switch pg := self.Postgres; {
	case !pg.Reachable:
	case pg.InRecovery:
		out.Xlog = &xlog{
			Received: &r.Receive, Replayed: &r.Replay, Paused: &pg.Replay.Paused,
			ReplayedAt: formatPostgresTime(pg.Replay.At),
		}
		out.ReplicationState = replicationState(self)
		out.QuorumStandby, out.SyncStandby = hasRole(st, view.RoleQuorumStandby), hasRole(st, view.RoleSyncStandby)
	default:
		out.Role = "primary"
		out.Xlog = &xlog{Location: &r.Replay}
		out.Replication = listSenders(st)
	}
}

func isFailsafeActive(self *view.Self) bool { return self.Failsafe != nil && self.Failsafe.Active }

// listSenders returns the primary's standbys as pg_stat_replication shows them.
func listSenders(st view.Status) (out []sender) {
	state, g := cmp.Or(st.State, &fsm.State{}), ownGroup(st)
	target := g.Sync.Target()
	order := decide.SyncOrder(state, g, target.S)
	for _, x := range st.Self.Postgres.Senders {
		s := sender{ApplicationName: state.Name(x.Node), State: "missing", SyncState: "async", Lag: x.Lag}
		if x.Streaming {
			s.State = "streaming"
		}
		switch i := slices.Index(order, x.Node); {
		case i >= 0:
			s.SyncState, s.SyncPriority = "potential", i+1
			if i < target.K {
				s.SyncState = "sync"
			}
		case order == nil && target.Has(x.Node):
			s.SyncState, s.SyncPriority = "quorum", 1
		}
		out = append(out, s)
	}
	return out
}

// lastSeen returns the time of the node's last contact with a Raft leader.
func lastSeen(st view.Status) time.Time { return st.At.Add(-st.Raft.LastContact) }

// postgresState maps the state of the node's PostgreSQL to one of Patroni's states.
func postgresState(st view.Status) metrics.PostgresState {
	switch self := st.Self; {
	case isRunning(st):
		return metrics.StateRunning
	case self == nil, self.Postmaster != 0:
		return metrics.StateStarting
	case self.Job == fsm.StateCloning:
		return metrics.StateCreatingReplica
	case self.Job == fsm.StateInitializing:
		return metrics.StateInitDB
	}
	return metrics.StateStopped
}
