package rest

import (
	"cmp"
	"net"
	"slices"
	"strconv"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// member describes one node in the response to GET /cluster. WAL positions and lags are "unknown" if a standby has not
// reported them. Lags are in bytes, and are omitted for the primary.
type member struct {
	Name             string            `json:"name"`
	Role             string            `json:"role"` // leader, sync_standby, quorum_standby, replica, arbiter
	State            string            `json:"state"`
	APIURL           string            `json:"api_url"`
	Host             string            `json:"host"`
	Port             int               `json:"port"`
	Timeline         fsm.Timeline      `json:"timeline"` // the last known timeline, or 0
	PendingRestart   bool              `json:"pending_restart,omitempty"`
	PendingReason    pendingChanges    `json:"pending_restart_reason,omitempty"`
	ScheduledRestart *scheduledRestart `json:"scheduled_restart,omitempty"`
	Tags             map[string]any    `json:"tags,omitempty"`
	ReceiveLSN       string            `json:"receive_lsn,omitempty"`
	ReceiveLag       any               `json:"receive_lag,omitempty"`
	ReplayLSN        string            `json:"replay_lsn,omitempty"`
	ReplayLag        any               `json:"replay_lag,omitempty"`
	LSN              string            `json:"lsn,omitempty"`
	Lag              any               `json:"lag,omitempty"`
	Group            fsm.GroupID       `json:"group"`
	Epoch            string            `json:"epoch,omitempty"`
	Fence            string            `json:"fence,omitempty"`
}

// cluster is the response to GET /cluster.
type cluster struct {
	Members     []member             `json:"members"`
	Scope       string               `json:"scope"`
	Pause       bool                 `json:"pause,omitempty"`
	Switchover  *scheduledSwitchover `json:"scheduled_switchover,omitempty"`
	Incarnation uint64               `json:"incarnation"`
	Raft        raftStatus           `json:"raft"`
	Problems    []string             `json:"problems,omitempty"` // of all groups; only from the Raft leader
}

type scheduledSwitchover struct {
	At   string `json:"at"`
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
}

// clusterView returns the response to GET /cluster. It lists only the node's own group and the arbiters, because
// Patroni's clients expect a single primary. An arbiter's response lists all groups.
func clusterView(st view.Status) any {
	c, g := view.NewCluster(st), ownGroup(st)
	n, _ := st.OwnNode()
	out := cluster{
		Scope: st.State.Cluster.DisplayName(), Incarnation: c.Incarnation, Raft: buildNodeStatus(st).Raft,
		Members: []member{},
		Pause:   g.IsPaused(),
	}
	if st.Raft.Leads || st.Raft.Leader == "" { // A follower does not know all problems.
		out.Problems = c.HealthProblems
	}
	for _, m := range c.Members {
		if m.Group == n.Group || m.Role == view.RoleArbiter || n.IsArbiter() {
			out.Members = append(out.Members, memberView(st, m))
		}
	}
	slices.SortFunc(out.Members, func(a, b member) int { return cmp.Compare(a.Name, b.Name) })
	if p := g.Scheduled; p != nil && p.Kind == fsm.Switchover {
		from, to := st.State.Name(g.Lease.Holder), st.State.Name(p.To)
		out.Switchover = &scheduledSwitchover{p.Due.UTC().Format(isoTime), from, to}
	}
	return out
}

func memberView(st view.Status, m view.Member) member {
	host, port, _ := net.SplitHostPort(m.Host)
	g := st.State.Groups[m.Group]
	v := member{
		Name: m.Name, Role: "replica", State: string(m.State), Host: host, Timeline: m.Timeline, Tags: m.Tags,
		PendingRestart: m.PendingRestart, PendingReason: listPendingChanges(st.State.Nodes[m.ID].Report),
		ScheduledRestart: scheduledRestartOf(g, m.ID), Group: m.Group, Fence: m.Fence,
		APIURL: "https://" + m.API + "/patroni", // Only HTTPS clients can see this field.
	}
	v.Port, _ = strconv.Atoi(port)
	switch m.Role {
	case view.RoleArbiter:
		v.Role = "arbiter"
		return v
	case view.RolePrimary:
		v.Role = "leader"
		v.LSN = m.ReplayLSN
		v.Epoch = g.Epoch.String()
		return v
	case view.RoleFormerPrimary: // Patroni has no such role.
		m.Role = view.StandbyRole(st.State, st.State.Nodes[m.ID])
	}
	switch m.Role {
	case view.RoleQuorumStandby:
		v.Role = "quorum_standby"
	case view.RoleSyncStandby:
		v.Role = "sync_standby"
	}
	v.ReceiveLSN, v.ReplayLSN = cmp.Or(m.ReceiveLSN, "unknown"), cmp.Or(m.ReplayLSN, "unknown")
	v.ReceiveLag, v.ReplayLag = orUnknown(m.ReceiveLag), orUnknown(m.ReplayLag)
	v.LSN, v.Lag = cmp.Or(m.ReceiveLSN, v.ReplayLSN), orUnknown(cmp.Or(m.ReceiveLag, m.ReplayLag))
	return v
}

func orUnknown(n *int64) any {
	if n == nil {
		return "unknown"
	}
	return *n
}
