package fsm

import "time"

// NodeState says what a node's PostgreSQL is doing. While no server runs, a node reports the name of the action that
// its agent is carrying out, so values without a constant occur. Those are only displayed.
type NodeState string

// The states that code depends on.
const (
	StateStopped      NodeState = "stopped"
	StateInitializing NodeState = "initdb"
	StateCloning      NodeState = "creating replica"
	StateRewinding    NodeState = "rewinding"
	StateStarting     NodeState = "starting"  // The server does not answer yet.
	StatePromoting    NodeState = "promoting" // The server is writable, but not open to clients yet.
	StateRunning      NodeState = "running"   // The server is a primary, or a standby that receives no WAL.
	StateStreaming    NodeState = "streaming"

	// StateArchiveRecovery is the state of a healthy standby that is tagged nostream.
	StateArchiveRecovery NodeState = "in archive recovery"
	// StateReplaying is the state of a healthy delayed standby without a walreceiver. PostgreSQL starts one only after
	// it has replayed the WAL that it has.
	StateReplaying NodeState = "replaying"
)

// IsRebuilding reports whether the data directory is being cloned or rewound.
func (s NodeState) IsRebuilding() bool { return s == StateCloning || s == StateRewinding }

// ServerRole is the role of a PostgreSQL server in replication. It is empty while the server does not answer.
type ServerRole string

// The roles of a server.
const (
	RolePrimary ServerRole = "primary"
	RoleStandby ServerRole = "standby"
)

// Report is what a node last said of its PostgreSQL. Elections use it only for hints, and to exclude a member whose WAL
// no longer reaches Flushed.
type Report struct {
	At        time.Time  `json:"at,omitzero"` // by the leader's clock, for people
	State     NodeState  `json:"state"`
	Role      ServerRole `json:"role"`
	Timeline  Timeline   `json:"timeline"`
	Receive   LSN        `json:"receive"`
	Replay    LSN        `json:"replay"`
	Epoch     Epoch      `json:"epoch"` // the epoch it holds or follows
	PGVersion int        `json:"pg_version,omitempty"`
	Rule      string     `json:"rule"`
	Fence     string     `json:"fence,omitempty"` // "weak" while a server runs that the sentinel did not start
	Pending   bool       `json:"pending_restart,omitempty"`
	SetAside  int        `json:"set_aside,omitempty"` // data directories kept aside
	Open      bool       `json:"open,omitempty"`      // pg_hba.conf in force lets clients in
	Unfit     string     `json:"unfit,omitempty"`     // why it must not become primary just now
	Watchdog  string     `json:"watchdog,omitempty"`  // mode and state, unless it is off
	Copied    int64      `json:"copied,omitempty"`    // bytes of the clone or rewind under way
	ToCopy    int64      `json:"to_copy,omitempty"`   // its size in bytes
	Sick      string     `json:"sick,omitempty"`      // the short name of what ails PostgreSQL or its disks; empty: well
	SickText  string     `json:"sick_text,omitempty"` // the same in words, with the remedy; without numbers that change
	SickAt    time.Time  `json:"sick_at,omitzero"`    // when it was last sick, by the leader's clock; Apply keeps it
	Delay     string     `json:"delay,omitempty"`     // of a standby: recovery_min_apply_delay; empty: none
	Slots     string     `json:"slots,omitempty"`     // what is wrong with its replication slots, in words
	Login     string     `json:"login,omitempty"`     // what is wrong with the ways into it, in words

	Why          string `json:"why,omitempty"`           // what keeps it from streaming: why its PostgreSQL last ended, by its log, or what failed; of a primary what fails there again and again
	Doubts       string `json:"doubts,omitempty"`        // what a person should look at in its PostgreSQL's settings, a line each
	NoStart      string `json:"no_start,omitempty"`      // why its PostgreSQL would not start again, with the remedy
	Fails        bool   `json:"fails,omitempty"`         // its PostgreSQL was started more than twice and has not answered: it does not start
	Without      string `json:"without,omitempty"`       // settings that its PostgreSQL did not start with, so that it runs with the former ones, in words
	LowersLimits bool   `json:"lowers_limits,omitempty"` // a restart of this primary lowers limits, which its standbys can only do after it
	Waits        string `json:"waits,omitempty"`         // current and pending values before a restart
	Parameters   uint64 `json:"parameters,omitempty"`    // the revision of the operators' parameters that its PostgreSQL has read
	Free         bool   `json:"free,omitempty"`          // its PostgreSQL is left alone, for maintenance
	Expiring     string `json:"expiring,omitempty"`      // the names of its certificates that expire within 14 days
	AsideFull    bool   `json:"aside_full,omitempty"`    // it keeps as many data directories aside as it may

	Replayed int64         `json:"replayed,omitempty"`  // bytes of WAL that a standby has replayed since it fell far behind
	ToReplay int64         `json:"to_replay,omitempty"` // bytes from there to the end of WAL
	Rate     int64         `json:"rate,omitempty"`      // of the clone, rewind or replay, in bytes per second
	Left     time.Duration `json:"left,omitempty"`      // until its end; 0: unknown
	Via      NodeID        `json:"via,omitempty"`       // the standby that it streams from; empty: the primary
	Cascades bool          `json:"cascades,omitempty"`  // it streams from a standby, or will once it has left the synchronous set
	Fallback string        `json:"fallback,omitempty"`  // why it does not use the standby that replicatefrom names

	Archived  Archived `json:"archived,omitzero"`   // of a primary: what the archive has
	Archiving string   `json:"archiving,omitempty"` // why the archive does not take its log, with the remedy

	// Lockout describes the access rules that do not load, and the clients that are rejected because of them. Exposure
	// describes a rule that admits the clients of a proxy without a credential. Both are for display.
	Lockout  string `json:"lockout,omitempty"`
	Exposure string `json:"exposure,omitempty"`

	// Flushed is how far the node's WAL is durable. Apply keeps the highest position that the node has ever reported.
	Flushed WALPosition `json:"flushed,omitzero"`
}

// SameButLSN reports whether only positions, progress and times differ.
func (r Report) SameButLSN(o Report) bool {
	r.At, r.Receive, r.Replay, r.Copied, r.ToCopy, r.SickAt = o.At, o.Receive, o.Replay, o.Copied, o.ToCopy, o.SickAt
	r.Archived.Timeline, r.Archived.LSN, r.Archived.To = o.Archived.Timeline, o.Archived.LSN, o.Archived.To
	r.Replayed, r.ToReplay, r.Rate, r.Left = o.Replayed, o.ToReplay, o.Rate, o.Left
	r.Flushed = o.Flushed
	return r == o
}

// Follows reports whether a standby follows its primary in the way that it is configured to.
func (r Report) Follows() bool {
	return r.State == StateStreaming || r.State == StateArchiveRecovery || r.State == StateReplaying
}

// StreamsIn reports whether the node is a standby that streams the WAL of the given epoch.
func (r Report) StreamsIn(e Epoch) bool { return r.State == StateStreaming && r.Epoch == e }
