package view

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/leader"
	"matriarch/internal/proxy"
	"matriarch/internal/util/progress"
	"matriarch/pgmanager"
)

// Status is one node's answer to a status request. It holds the node's copy of the replicated state, the node's view of
// Raft, and the state of its agent and its PostgreSQL.
type Status struct {
	Node         fsm.NodeID `json:"node"`
	Name         string     `json:"name"`
	Version      string     `json:"version"`
	At           time.Time  `json:"at"`                     // the node's clock when it answered
	AgentStarted time.Time  `json:"agent_started,omitzero"` // when its agent started
	State        *fsm.State `json:"state"`
	Raft         Raft       `json:"raft"`
	Self         *Self      `json:"self,omitempty"` // nil until the agent's loop has run once
	// SinceKeepalive has the time since each node's last keepalive. Only the Raft leader sets it.
	SinceKeepalive map[fsm.NodeID]time.Duration `json:"since_keepalive_ns,omitempty"`
	// Lags has the lag of each standby that streams from its primary. Only the Raft leader sets it.
	Lags map[fsm.NodeID]lease.Lag `json:"lags,omitempty"`
	// Clients has what the last keepalive of each primary says about its clients. The state can be seconds behind if
	// the voters' disks are as slow as the primary's. Only the Raft leader sets it.
	Clients map[fsm.NodeID]ClientHealth `json:"clients,omitempty"`
	// RestorePointError says why the last scheduled restore point was skipped. Only the Raft leader sets it.
	RestorePointError string `json:"restore_point_error,omitempty"`
	// ProblemStarts has the start times of problems, by Problem.Key. Only voters set it.
	ProblemStarts map[string]time.Time `json:"problem_starts,omitempty"`
	// SilentMembers lists the members of this node's group whose keepalives are overdue, with the time since each
	// member's last keepalive. It is used when the node is a Raft follower.
	SilentMembers   map[fsm.NodeID]time.Duration    `json:"silent_members_ns,omitempty"`
	LeaderDecisions map[fsm.GroupID]leader.Decision `json:"leader_decisions,omitempty"` // on the leader
	Metadata        *leader.MetadataReport          `json:"metadata,omitempty"`         // on the leader
	// Proxy holds the statistics of each port of the node's proxy.
	Proxy []proxy.ListenerStats `json:"proxy,omitempty"`
	// Backup is the progress line of the backup or restore that the node is running.
	Backup   string         `json:"backup,omitempty"`
	Progress progress.Stats `json:"progress,omitzero"` // the progress of that backup or restore, as numbers
	Backlog  ArchiveBacklog `json:"archive_backlog,omitzero"`
	// Checkpoint is the progress of the checkpoint that the node is waiting for.
	Checkpoint pgmanager.CheckpointProgress `json:"checkpoint,omitzero"`

	// Superseded is set if the node has learned that 'matriarch recover' has replaced its cluster with a rebuilt
	// cluster.
	Superseded *fsm.Superseded `json:"superseded,omitempty"`
	// LogLoss maps the name of each node that refuses to vote in Raft elections to the reason: its Raft log is
	// "missing" or "outdated". A node lists only itself. admin.Client adds the entries of the other nodes that answered
	// without a usable state.
	LogLoss map[string]string `json:"log_loss,omitempty"`

	// Zone is the time zone in which messages show times. Only the command line sets it; nil means UTC.
	Zone *time.Location `json:"-"`
}

// ArchiveBacklog describes the WAL files that wait to be archived.
type ArchiveBacklog struct {
	Files int       `json:"files"`
	Since time.Time `json:"since,omitzero"` // when the oldest file became ready
}

// Raft is the state of the Raft cluster as the node sees it.
type Raft struct {
	Leader   fsm.NodeID                  `json:"leader"` // empty: none is known
	Leads    bool                        `json:"leads"`  // This node is the leader.
	State    string                      `json:"state"`  // leader, follower, candidate
	Term     uint64                      `json:"term"`
	Applied  uint64                      `json:"applied"` // the index of the last applied Raft log entry
	Commit   uint64                      `json:"commit"`
	Suffrage map[fsm.NodeID]fsm.Suffrage `json:"suffrage"`
	// LastContact is the time since the last contact with the Raft leader. It is 0 on the leader, and negative before
	// the first contact.
	LastContact time.Duration `json:"last_contact_ns"`
	// SlowestTick is the longest time, within the last minute, that the Raft leader took to commit a log entry.
	// Only the leader sets it.
	SlowestTick time.Duration `json:"slowest_tick_ns"`
	// LeadingFor is how long this database node has been the leader.
	LeadingFor time.Duration `json:"leading_for_ns,omitzero"`
	// LastTerm and LastIndex identify the last entry of the node's Raft log, which may not be committed.
	LastTerm  uint64 `json:"last_term,omitzero"`
	LastIndex uint64 `json:"last_index,omitzero"`
}

// Voters returns the IDs of the Raft voters, in no particular order.
func (r Raft) Voters() (ids []fsm.NodeID) {
	for id, suffrage := range r.Suffrage {
		if suffrage == fsm.Voter {
			ids = append(ids, id)
		}
	}
	return ids
}

// Self is the local state of the node that answers a status request: its agent's last decision, and the state of its
// lease, its sentinel and its PostgreSQL.
type Self struct {
	Age           time.Duration      `json:"age_ns"` // the time since the agent's last decision
	Rule          string             `json:"rule"`
	Name          string             `json:"name"`
	Reason        string             `json:"reason"`
	Since         time.Time          `json:"since"`                    // when the agent began to follow Rule
	PastDecisions []agent.Decision   `json:"past_decisions,omitempty"` // newest last
	Job           fsm.NodeState      `json:"job,omitempty"`            // the running action, such as a clone
	LastFailure   string             `json:"last_failure,omitempty"`
	Instance      string             `json:"instance"`      // identifies the sentinel process
	LeaseLeft     time.Duration      `json:"lease_left_ns"` // 0: none
	Epoch         fsm.Epoch          `json:"epoch"`         // the epoch of PostgreSQL's promotion
	Writable      bool               `json:"writable"`      // according to the sentinel
	Processes     Processes          `json:"processes"`
	Postmaster    int                `json:"postmaster"` // pid, 0: no process of PostgreSQL
	Sentinel      string             `json:"sentinel"`   // ok, silent or gone
	Report        fsm.Report         `json:"report"`
	SetAside      []string           `json:"set_aside,omitempty"` // the data that was renamed instead of deleted
	Cloned        *agent.CloneResult `json:"cloned,omitempty"`    // the last clone since the agent started
	Postgres      Postgres           `json:"postgres"`
	// IsRestarting is set if the standby has accepted a request to restart, and PostgreSQL has not stopped yet.
	IsRestarting bool `json:"is_restarting,omitempty"`
	// HasNoUsableData is set if the node has no data directory, or an incomplete or damaged one.
	HasNoUsableData bool `json:"no_usable_data,omitempty"`
	// Failsafe is nil if failsafe mode is off, unless the node is still bound by an earlier promise to its primary that
	// it will remain a standby.
	Failsafe *agent.Failsafe `json:"failsafe,omitempty"`

	// TransactionIDAge and MultixactIDAge are the ages of the server's oldest database. They are 0 if unknown.
	TransactionIDAge int64 `json:"transaction_id_age,omitempty"`
	MultixactIDAge   int64 `json:"multixact_id_age,omitempty"`

	Slots []decide.ObservedSlot `json:"slots,omitempty"` // replication slots of this server
	// Databases repeats the cluster setting "databases", once this primary has created all the databases.
	Databases []string `json:"databases,omitempty"`
}

// Processes holds the process IDs of the agent and the sentinel, and the start time of the postmaster.
type Processes struct {
	Agent             int       `json:"agent"`
	Sentinel          int       `json:"sentinel"`
	PostmasterStarted time.Time `json:"postmaster_started,omitzero"`
}

// Postgres is the state of the node's PostgreSQL server, as the agent last observed it.
type Postgres struct {
	Reachable         bool   `json:"reachable"`
	UnreachableReason string `json:"unreachable_reason,omitempty"` // why the server is not reachable
	InRecovery        bool   `json:"in_recovery"`
	Streaming         bool   `json:"streaming"`
	// Phase says how far the server has opened: "closed", "members" (other nodes may replicate), or "open" (clients may
	// write).
	Phase   string   `json:"phase,omitempty"`
	Senders []Sender `json:"senders,omitempty"`
	// ReadOnly means that a primary has default_transaction_read_only on in every managed database.
	ReadOnly bool          `json:"read_only,omitempty"`
	Age      time.Duration `json:"age_ns,omitempty"` // the time since this observation

	Replay   agent.Replay   `json:"replay,omitzero"` // of a standby
	Sessions agent.Sessions `json:"sessions,omitzero"`
}

// Sender is the primary's view of the replication connection to one standby.
type Sender struct {
	Node      fsm.NodeID    `json:"node"`
	Streaming bool          `json:"streaming"`
	Lag       int64         `json:"lag"` // bytes
	Missing   time.Duration `json:"missing_ns"`
}

// DescribeLogLoss returns a message that names each node that does not vote because its Raft log is missing or
// outdated. The message is empty if there is no such node.
func (st Status) DescribeLogLoss() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(st.LogLoss)) {
		parts = append(parts, fmt.Sprintf("%s does not vote, because its Raft log is %s", name, st.LogLoss[name]))
	}
	return strings.Join(parts, "; ")
}

// NewSelf builds the local part of a node's status from a snapshot of the agent's state. It subtracts the snapshot's
// age from the lease's remaining time. It returns nil if snap is nil.
func NewSelf(snap *agent.Snapshot, now time.Time, p Processes) *Self {
	if snap == nil {
		return nil
	}
	v := snap.View
	s := &Self{
		Age: max(now.Sub(snap.At), 0), Rule: snap.Plan.Rule, Name: snap.Plan.Name,
		Reason: snap.Plan.Reason.String(),
		Since:  snap.At, PastDecisions: snap.Decisions,
		Job: v.Job, LastFailure: v.LastFailure, Instance: v.Instance, Epoch: v.Sentinel.Epoch,
		Writable: v.Sentinel.Primary, Processes: p,
		Postmaster: v.Sentinel.Postmaster, Sentinel: "ok", Report: snap.Report, SetAside: snap.Observed.SetAsidePaths,
		Slots: snap.Observed.Slots, HasNoUsableData: !v.Local.HasUsableData(),
	}
	s.LeaseLeft = max(v.LeaseLeft-s.Age, 0)
	if v.State != nil && !v.RolesEnsuredEpoch.IsZero() && v.RolesEnsuredEpoch == v.Sentinel.Epoch {
		s.Databases = v.State.Cluster.Settings.Databases
	}
	if n := len(snap.Decisions); n > 0 { // The last decision records when the current rule first matched.
		s.Since = snap.Decisions[n-1].At
	}
	switch {
	case !v.Sentinel.Connected:
		s.Sentinel = "gone"
	case v.Sentinel.SinceAnswer > time.Second:
		s.Sentinel = fmt.Sprintf("silent for %s", v.Sentinel.SinceAnswer.Round(100*time.Millisecond))
	}
	s.Postgres = Postgres{
		Reachable: v.PG.Reachable, UnreachableReason: v.PG.UnreachableReason, InRecovery: v.PG.InRecovery,
		Streaming: v.PG.Streaming, Phase: string(v.Conf.Phase), Replay: snap.Observed.Replay,
		Sessions: snap.Observed.Sessions,
		// The agent's observation notices a change sooner than the client probe does. But it skips very large rows of
		// pg_db_role_setting, whose effect only the client probe sees.
		ReadOnly: snap.Observed.IsReadOnly || snap.Report.Clients.AllDatabasesAreReadOnly,
	}
	if at := snap.Observed.At; !at.IsZero() {
		s.Postgres.Age = max(now.Sub(at), 0)
	}
	for _, x := range v.PG.Senders {
		sender := Sender{Node: x.Node, Streaming: x.Streaming, Lag: x.Lag, Missing: x.MissingFor}
		s.Postgres.Senders = append(s.Postgres.Senders, sender)
	}
	return s
}

// OwnNode returns the cluster state's entry for the node that produced this status. It reports false if the node's copy
// of the cluster state has no such entry yet.
func (st Status) OwnNode() (fsm.Node, bool) {
	if st.State == nil {
		return fsm.Node{}, false
	}
	n, ok := st.State.Nodes[st.Node]
	return n, ok
}

// maxObservationAge is how long an observation of PostgreSQL counts as evidence that a primary accepts writes. The
// agent does not observe the server while an action runs, and an ordinary action may take 10 s.
const maxObservationAge = 15 * time.Second

// Writable reports whether clients can write on this node: it is the open primary, is not about to shut down, and was
// recently observed not to be read-only. If clients cannot write, the string gives the reason.
func (st Status) Writable() (bool, string) {
	if isOpen, why := st.IsOpenPrimary(); !isOpen {
		return false, why
	}
	g := st.State.Groups[st.State.Nodes[st.Node].Group]
	switch pg := st.Self.Postgres; {
	case g.Op.IsDemoting(g.Epoch):
		return false, fmt.Sprintf("PostgreSQL is shutting down for a %s", g.Op.Kind)
	case pg.ReadOnly:
		return false, "default_transaction_read_only is on"
	case pg.Age > maxObservationAge:
		return false, "the agent last queried PostgreSQL " + Span(pg.Age) + " ago"
	}
	return true, ""
}

// IsOpenPrimary reports whether this node is a primary that admits clients, although it may be read-only. That requires
// a valid lease, a PostgreSQL server with the group's data that was promoted under that lease, and a completed first
// synchronous commit after the promotion. Otherwise the string gives the reason.
func (st Status) IsOpenPrimary() (bool, string) {
	n, ok := st.OwnNode()
	if !ok {
		return false, "the node is not a member of the cluster, or has no copy of its state yet"
	}
	g := st.State.Groups[n.Group]
	switch self := st.Self; {
	case g.Lease.Holder != n.ID:
		return false, "the node does not hold the primary's lease"
	case self == nil || self.LeaseLeft <= 0:
		return false, "the primary's lease is not confirmed or has expired"
	case g.Lease.Revoked:
		return false, "the primary's lease was revoked"
	case self.Report.HasForeignData():
		return false, self.Report.Conditions.Find(fsm.ForeignData).String()
	case !self.Writable || !self.Postgres.Reachable || self.Postgres.InRecovery:
		return false, "PostgreSQL is not writable yet"
	case self.Epoch != g.Epoch || !g.IsOpen():
		return false, "the new primary has not completed its first synchronous commit yet"
	}
	return true, ""
}

// WithoutSecrets returns a copy of the status that is safe to send to clients. The copy omits the hashes of tokens. It
// also omits the results of earlier requests, which the cluster state stores in order to recognize retries.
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
