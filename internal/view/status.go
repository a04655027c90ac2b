package view

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/leader"
	"matriarch/internal/progress"
	"matriarch/internal/proxy"
	"matriarch/internal/view/wording"
)

// Status is what one node knows: its copy of the replicated state, its view of Raft, and its own state.
type Status struct {
	Node         fsm.NodeID `json:"node"`
	Name         string     `json:"name"`
	Version      string     `json:"version"`
	At           time.Time  `json:"at"`             // the node's clock when it answered
	AgentStarted time.Time  `json:"began,omitzero"` // when its agent started
	State        *fsm.State `json:"state"`
	Raft         Raft       `json:"raft"`
	Self         *Self      `json:"self,omitempty"` // nil until the first decision
	// SinceKeepalive has the time since each node's last keepalive. Only the Raft leader sets it.
	SinceKeepalive map[fsm.NodeID]time.Duration `json:"heard_ns,omitempty"`
	// RestorePointError says why the last scheduled restore point was skipped. Only the Raft leader sets it.
	RestorePointError string `json:"no_point,omitempty"`
	// ProblemStarts has the start times of problems, by Problem.Key. Only voters set it.
	ProblemStarts map[string]time.Time `json:"onsets,omitempty"`
	// SilentMembers has the silent members of a follower's group, and the time since their last keepalives.
	SilentMembers   map[fsm.NodeID]time.Duration    `json:"missed_ns,omitempty"`
	LeaderDecisions map[fsm.GroupID]leader.Decision `json:"plans,omitempty"`    // on the leader
	Metadata        *leader.MetadataReport          `json:"metadata,omitempty"` // on the leader
	Proxy           []proxy.ListenerStats           `json:"proxy,omitempty"`    // the node's listeners for clients
	// Backup is the progress line of the backup or restore that the node is running.
	Backup   string         `json:"backup,omitempty"`
	Progress progress.Stats `json:"progress,omitzero"` // the numbers behind Backup
	Backlog  ArchiveBacklog `json:"log,omitzero"`

	// Superseded is the newer incarnation that has replaced the node's cluster; nil if the node knows of none.
	Superseded *fsm.Superseded `json:"superseded,omitempty"`
	// LogLoss says, by node name, why a node does not vote: its Raft log is "missing" or "outdated". A node reports
	// itself, and admin.Client adds the nodes whose answers it could not use.
	LogLoss map[string]string `json:"log_loss,omitempty"`

	// Zone is the reader's time zone, for the times within sentences. Only the command line knows it; nil means UTC.
	Zone *time.Location `json:"-"`
}

// ArchiveBacklog describes the WAL files that wait to be archived.
type ArchiveBacklog struct {
	Files int       `json:"files"`
	Since time.Time `json:"since,omitzero"` // when the oldest file became ready
}

// Raft is the state of the Raft cluster as the node sees it.
type Raft struct {
	Leader      fsm.NodeID            `json:"leader"` // empty: none is known
	Leads       bool                  `json:"leads"`  // This node is the leader.
	State       string                `json:"state"`  // leader, follower, candidate
	Term        uint64                `json:"term"`
	Applied     uint64                `json:"applied"` // last log entry in State
	Commit      uint64                `json:"commit"`
	Suffrage    map[fsm.NodeID]string `json:"suffrage"`        // voter or nonvoter
	LastContact time.Duration         `json:"last_contact_ns"` // 0 on the leader; negative: no contact yet
	SlowestTick time.Duration         `json:"slowest_tick_ns"` // of the last minute, on the leader
}

func (r Raft) voters() (ids []fsm.NodeID) {
	for id, suffrage := range r.Suffrage {
		if suffrage == "voter" {
			ids = append(ids, id)
		}
	}
	return ids
}

// Self is the state of the node's agent and of its PostgreSQL.
type Self struct {
	Age           time.Duration      `json:"age_ns"` // of the newest decision
	Rule          string             `json:"rule"`
	Name          string             `json:"name"`
	Reason        string             `json:"reason"`
	Since         time.Time          `json:"since"`          // when this rule began to hold
	PastDecisions []agent.Decision   `json:"past,omitempty"` // newest last
	Job           fsm.NodeState      `json:"job,omitempty"`  // action under way
	LastFailure   string             `json:"failed,omitempty"`
	Instance      string             `json:"instance"`      // of the sentinel
	LeaseLeft     time.Duration      `json:"lease_left_ns"` // 0: none
	Epoch         fsm.Epoch          `json:"epoch"`         // that PostgreSQL was promoted under
	Writable      bool               `json:"writable"`      // according to the sentinel
	Processes     Processes          `json:"processes"`
	Postmaster    int                `json:"postmaster"` // pid, 0: no process of PostgreSQL
	Sentinel      string             `json:"sentinel"`   // ok, silent or gone
	Report        fsm.Report         `json:"report"`
	SetAside      []string           `json:"set_aside,omitempty"` // the paths of data that was set aside
	Cloned        *agent.CloneResult `json:"cloned,omitempty"`    // the last clone since the agent started
	Postgres      Postgres           `json:"postgres"`
	Failsafe      *agent.Failsafe    `json:"failsafe,omitempty"` // nil: off, and no pledge is in force

	Slots     []decide.ObservedSlot `json:"slots,omitempty"`     // replication slots of this server
	Databases []string              `json:"databases,omitempty"` // of the settings, once this primary has them all
}

// Processes has the process ids and the start time that the agent's snapshot does not have.
type Processes struct {
	Agent             int       `json:"agent"`
	Sentinel          int       `json:"sentinel"`
	PostmasterStarted time.Time `json:"postmaster_started,omitzero"`
}

// Postgres is the state that the server reports.
type Postgres struct {
	Reachable         bool     `json:"reachable"`
	UnreachableReason string   `json:"why,omitempty"` // why the server is not reachable
	InRecovery        bool     `json:"in_recovery"`
	Streaming         bool     `json:"streaming"`
	Phase             string   `json:"phase,omitempty"` // which clients it admits: closed, members, open
	Senders           []Sender `json:"senders,omitempty"`

	Replay agent.Replay `json:"replay,omitzero"` // of a standby
}

// Sender is one standby as the primary sees it.
type Sender struct {
	Node      fsm.NodeID    `json:"node"`
	Streaming bool          `json:"streaming"`
	Lag       int64         `json:"lag"` // bytes
	Missing   time.Duration `json:"missing_ns"`
}

// DescribeLogLoss names the nodes of LogLoss and their reasons in one sentence, which is empty if there are none.
func (st Status) DescribeLogLoss() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(st.LogLoss)) {
		parts = append(parts, fmt.Sprintf("%s does not vote, because its Raft log is %s", name, st.LogLoss[name]))
	}
	return strings.Join(parts, "; ")
}

// NewSelf converts the agent's snapshot, or returns nil if there is none. It subtracts the snapshot's age from the
// remaining time of the lease.
func NewSelf(snap *agent.Snapshot, now time.Time, p Processes) *Self {
	if snap == nil {
		return nil
	}
	v := snap.View
	s := &Self{
		Age: max(now.Sub(snap.At), 0), Rule: snap.Plan.Rule, Name: snap.Plan.Name,
		Reason: wording.Describe(snap.Plan.Reason),
		Since:  snap.At, PastDecisions: snap.Decisions,
		Job: v.Job, LastFailure: v.LastFailure, Instance: v.Instance, Epoch: v.Sentinel.Epoch,
		Writable: v.Sentinel.Primary, Processes: p,
		Postmaster: v.Sentinel.Postmaster, Sentinel: "ok", Report: snap.Report, SetAside: snap.Observed.SetAsidePaths,
		Slots: snap.Observed.Slots,
	}
	s.LeaseLeft = max(v.LeaseLeft-s.Age, 0)
	if v.State != nil && !v.RolesEnsuredEpoch.IsZero() && v.RolesEnsuredEpoch == v.Sentinel.Epoch {
		s.Databases = v.State.Cluster.Settings.Databases
	}
	if n := len(snap.Decisions); n > 0 { // The last decision is that of the present rule.
		s.Since = snap.Decisions[n-1].At
	}
	switch {
	case !v.Sentinel.Connected:
		s.Sentinel = "gone"
	case v.Sentinel.Silent > time.Second:
		s.Sentinel = fmt.Sprintf("silent for %s", v.Sentinel.Silent.Round(100*time.Millisecond))
	}
	s.Postgres = Postgres{
		Reachable: v.PG.Reachable, UnreachableReason: v.PG.UnreachableReason, InRecovery: v.PG.InRecovery, Streaming: v.PG.Streaming,
		Phase: string(v.Conf.Phase), Replay: snap.Observed.Replay,
	}
	for _, x := range v.PG.Senders {
		sender := Sender{Node: x.Node, Streaming: x.Streaming, Lag: x.Lag, Missing: x.Missing}
		s.Postgres.Senders = append(s.Postgres.Senders, sender)
	}
	return s
}

// OwnNode returns the answering node's entry in the state. It reports false until the node has that entry.
func (st Status) OwnNode() (fsm.Node, bool) {
	if st.State == nil {
		return fsm.Node{}, false
	}
	n, ok := st.State.Nodes[st.Node]
	return n, ok
}

// Writable reports whether clients may write on this node: its lease is valid, and PostgreSQL is open under that lease.
// Otherwise it also returns the reason.
func (st Status) Writable() (bool, string) {
	n, ok := st.OwnNode()
	if !ok {
		return false, "the node is not a member of the cluster, or has no copy of its state yet"
	}
	g := st.State.Groups[n.Group]
	switch self := st.Self; {
	case g.Lease.Holder != n.ID:
		return false, "the node does not hold the lease of its group"
	case self == nil || self.LeaseLeft <= 0:
		return false, "the lease is not confirmed, or over"
	case g.Lease.Revoked:
		return false, "the lease is revoked"
	case !self.Writable || !self.Postgres.Reachable || self.Postgres.InRecovery:
		return false, "PostgreSQL is not writable yet"
	case self.Epoch != g.Epoch || !g.IsOpen():
		return false, fmt.Sprintf("epoch %s has not made its first synchronous commit yet", g.Epoch)
	}
	return true, ""
}

// WithoutSecrets returns a copy that may be sent to clients. The copy has no hashes of tokens and no remembered requests.
func (st Status) WithoutSecrets() Status {
	if st.State == nil {
		return st
	}
	s := *st.State
	s.Requests, s.Tokens = nil, map[string]fsm.Token{}
	for id, t := range st.State.Tokens {
		t.Hash = ""
		s.Tokens[id] = t
	}
	s.Users = maps.Clone(s.Users)
	for name, u := range s.Users {
		if u.Token != nil {
			u.Token = &fsm.Token{ID: u.Token.ID, Expires: u.Token.Expires}
			s.Users[name] = u
		}
	}
	st.State = &s
	return st
}
