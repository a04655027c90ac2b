package api

import (
	"cmp"
	"net"
	"slices"
	"strconv"

	"matriarch/fsm"
	"matriarch/internal/obs"
	"matriarch/internal/view"
)

// member is one row of /cluster.
type member struct {
	Name             string         `json:"name"`
	Role             string         `json:"role"` // leader, sync_standby, quorum_standby, replica, arbiter
	State            string         `json:"state"`
	APIURL           string         `json:"api_url"`
	Host             string         `json:"host"`
	Port             int            `json:"port"`
	Timeline         fsm.Timeline   `json:"timeline"` // the last known; 0: none yet
	PendingRestart   bool           `json:"pending_restart,omitempty"`
	PendingReason    reasons        `json:"pending_restart_reason,omitempty"`
	ScheduledRestart *scheduled     `json:"scheduled_restart,omitempty"`
	Tags             map[string]any `json:"tags,omitempty"`
	ReceiveLSN       string         `json:"receive_lsn,omitempty"` // or "unknown"; absent on the leader
	ReceiveLag       any            `json:"receive_lag,omitempty"` // bytes, or "unknown"; absent on the leader
	ReplayLSN        string         `json:"replay_lsn,omitempty"`
	ReplayLag        any            `json:"replay_lag,omitempty"`
	LSN              string         `json:"lsn,omitempty"`
	Lag              any            `json:"lag,omitempty"`
	Group            fsm.GroupID    `json:"group"`
	Epoch            string         `json:"epoch,omitempty"`
	Fence            string         `json:"fence,omitempty"`
}

type cluster struct {
	Members     []member    `json:"members"`
	Scope       string      `json:"scope"`
	Pause       bool        `json:"pause,omitempty"`
	Switchover  *switchover `json:"scheduled_switchover,omitempty"`
	Incarnation uint64      `json:"incarnation"`
	Raft        raft        `json:"raft"`
	Problems    []string    `json:"troubles,omitempty"` // of all groups, where the Raft leader is asked
}

// switchover is one that waits for its time.
type switchover struct {
	At   string `json:"at"`
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
}

// clusterView shows the asked node's group, which is Patroni's whole cluster: its clients take the one leader for theirs. Arbiters belong to all.
func clusterView(st view.Status) any {
	f := view.NewCluster(st)
	n, _ := st.OwnNode()
	g := st.State.Groups[n.Group]
	out := cluster{Scope: obs.Scope(f.ClusterID), Incarnation: f.Incarnation, Raft: nodeStatus(st).Raft, Members: []member{}, Pause: isPaused(g)}
	if st.Raft.Leads || st.Raft.Leader == "" { // others cannot tell
		out.Problems = f.HealthProblems
	}
	for _, m := range f.Members {
		if m.Group == n.Group || m.Role == view.RoleArbiter || n.Arbiter() {
			out.Members = append(out.Members, memberView(st, m))
		}
	}
	slices.SortFunc(out.Members, func(a, b member) int { return cmp.Compare(a.Name, b.Name) })
	if p := g.Planned; p != nil && p.Kind == fsm.Switchover {
		out.Switchover = &switchover{At: isoformat(p.Due)}
		for id, name := range map[fsm.NodeID]*string{g.Lease.Holder: &out.Switchover.From, p.To: &out.Switchover.To} {
			if id != "" {
				*name = st.State.Name(id)
			}
		}
	}
	return out
}

func memberView(st view.Status, m view.Member) member {
	host, port, _ := net.SplitHostPort(m.Host)
	g, r := st.State.Groups[m.Group], st.State.Nodes[m.ID].Report
	v := member{
		Name: m.Name, Role: "replica", State: string(m.State), Host: host, Timeline: m.Timeline, PendingRestart: m.Pending, PendingReason: reasonsOf(r),
		ScheduledRestart: plannedRestart(g, m.ID), Tags: m.Tags, Group: m.Group, Fence: m.Fence,
		APIURL: "https://" + m.API + "/patroni", // told with a credential only, and these count over HTTPS only
	}
	v.Port, _ = strconv.Atoi(port)
	if m.Role == view.RoleArbiter {
		v.Role = "arbiter"
		return v
	}
	if m.Role == view.RolePrimary {
		v.Role, v.LSN, v.Epoch = "leader", m.ReplayLSN, g.Epoch.String()
		return v
	}
	if sync := g.Sync.Target(); m.Role == view.RoleQuorumStandby {
		v.Role = "quorum_standby"
		if sync.K == len(sync.S) {
			v.Role = "sync_standby"
		}
	}
	v.ReceiveLSN, v.ReplayLSN, v.LSN = cmp.Or(m.ReceiveLSN, "unknown"), cmp.Or(m.ReplayLSN, "unknown"), cmp.Or(m.ReceiveLSN, m.ReplayLSN, "unknown")
	v.ReceiveLag, v.ReplayLag = orUnknown(m.ReceiveLag), orUnknown(m.ReplayLag)
	v.Lag = v.ReceiveLag
	if m.ReceiveLag == nil {
		v.Lag = v.ReplayLag
	}
	return v
}

func orUnknown(n *int64) any {
	if n == nil {
		return "unknown"
	}
	return *n
}
