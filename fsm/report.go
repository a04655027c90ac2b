package fsm

import (
	"cmp"
	"reflect"
	"slices"
	"time"
)

// NodeState says what a node's PostgreSQL is doing. While no server runs, a node reports the name of the action that
// its agent is carrying out.
type NodeState string

// The values of these states are part of the REST API and of JSON output, and are displayed unchanged.
const (
	StateStopped      NodeState = "stopped"
	StateInitializing NodeState = "initdb"
	StateCloning      NodeState = "creating replica"
	StateRewinding    NodeState = "rewinding"
	StateStarting     NodeState = "starting"  // The server does not answer yet.
	StatePromoting    NodeState = "promoting" // The server is writable, but not open to clients yet.
	StateRunning      NodeState = "running"   // The server is a primary, or a standby that receives no WAL.
	StateStreaming    NodeState = "streaming"
	StateRestarting   NodeState = "restarting"

	// StateStandingBy is the state of a node whose server Patroni manages.
	StateStandingBy NodeState = "standing by"
	// StateUnknown is the state of a server that has completed its start, but on which the agent's last monitoring
	// query has failed. The server may still serve clients and receive WAL.
	StateUnknown NodeState = "unknown"
	// StateArchiveRecovery is the state of a healthy standby that is tagged nostream.
	StateArchiveRecovery NodeState = "in archive recovery"
	// StateReplaying is the state of a healthy delayed standby without a walreceiver. PostgreSQL starts the walreceiver
	// only after it has replayed all local WAL.
	StateReplaying NodeState = "replaying"
)

// These states name the other actions of an agent. Decisions do not distinguish between them.
// NodeState.Phrase returns their phrases.
const (
	StateFencing              NodeState = "fencing"
	StateKilling              NodeState = "killing"
	StateStopping             NodeState = "stopping"
	StateSteppingDown         NodeState = "stepping_down"
	StateRepairingRoles       NodeState = "repairing_roles"
	StateReleasing            NodeState = "releasing"
	StatePromising            NodeState = "promising"
	StateConfiguring          NodeState = "configuring"
	StateUnblockingReplay     NodeState = "unblocking_replay"
	StateReconcilingSlots     NodeState = "reconciling_slots"
	StateRecordingSystemID    NodeState = "recording_system_id"
	StateTrimmingWAL          NodeState = "trimming_wal"
	StateInstallingRestore    NodeState = "installing_restore"
	StateUpgrading            NodeState = "upgrading"
	StateAdopting             NodeState = "adopting"
	StateRecordingTimeline    NodeState = "recording_timeline"
	StateConfirmingSync       NodeState = "confirming_sync"
	StateProvisioning         NodeState = "provisioning"
	StateProposingSync        NodeState = "proposing_sync"
	StateRestoringSync        NodeState = "restoring_sync"
	StateMakingEligible       NodeState = "making_eligible"
	StateBeginningMaintenance NodeState = "beginning_maintenance"
	StateEndingMaintenance    NodeState = "ending_maintenance"
	StateWatching             NodeState = "watching"
	StateReplacingSentinel    NodeState = "replacing_sentinel"
	StateUnknownAction        NodeState = "unknown_action"
)

// statePhrases holds the phrase for each node state whose value is not meant for display.
var statePhrases = map[NodeState]string{
	StateFencing:              "stopping PostgreSQL immediately",
	StateKilling:              "killing PostgreSQL",
	StateStopping:             "stopping PostgreSQL",
	StateSteppingDown:         "stopping for a switchover or restart",
	StateRepairingRoles:       "repairing Matriarch's database roles",
	StateReleasing:            "releasing the lease",
	StatePromising:            "taking part in an election",
	StateConfiguring:          "configuring PostgreSQL",
	StateUnblockingReplay:     "unblocking replay",
	StateReconcilingSlots:     "updating replication slots",
	StateRecordingSystemID:    "recording the system identifier",
	StateTrimmingWAL:          "moving diverged WAL out of pg_wal",
	StateInstallingRestore:    "installing the restored data directory",
	StateUpgrading:            "upgrading the data directory",
	StateAdopting:             "adopting the server",
	StateRecordingTimeline:    "recording the timeline",
	StateConfirmingSync:       "waiting for the synchronous standbys",
	StateProvisioning:         "creating roles and databases",
	StateProposingSync:        "changing the synchronous standbys",
	StateRestoringSync:        "restoring synchronous_standby_names",
	StateMakingEligible:       "making members eligible for failover",
	StateBeginningMaintenance: "entering maintenance mode",
	StateEndingMaintenance:    "leaving maintenance mode",
	StateWatching:             "monitoring a manually started server",
	StateReplacingSentinel:    "starting a new sentinel",
	StateUnknownAction:        "an unknown action",
}

// Phrase returns the display text for a node's state. Some states, such as "streaming", need no translation and are
// returned unchanged.
func (s NodeState) Phrase() string { return cmp.Or(statePhrases[s], string(s)) }

// IsRebuilding reports whether the data directory is being cloned or rewound.
func (s NodeState) IsRebuilding() bool { return s == StateCloning || s == StateRewinding }

// ServerRole is the role of a PostgreSQL server in replication. It is empty while the server does not answer.
type ServerRole string

// The roles of a server.
const (
	RolePrimary ServerRole = "primary"
	RoleStandby ServerRole = "standby"
)

// Report is a node's latest status report about its PostgreSQL. A report may be outdated, so an election never relies
// on one to prove that a candidate has all commits. An election uses reports only to rank the safe candidates, and to
// exclude a member that now has less WAL than it once reported as flushed.
type Report struct {
	At            time.Time  `json:"at,omitzero"` // by the leader's clock, for display
	State         NodeState  `json:"state"`
	Role          ServerRole `json:"role"`
	Timeline      Timeline   `json:"timeline"`
	Receive       LSN        `json:"receive"`
	Replay        LSN        `json:"replay"`
	Epoch         Epoch      `json:"epoch"` // the epoch that the node holds or follows
	PGVersion     int        `json:"pg_version,omitempty"`
	Rule          string     `json:"rule"`
	RuleClass     RuleClass  `json:"rule_class,omitempty"`
	Open          bool       `json:"open,omitempty"`           // The pg_hba.conf in force admits clients.
	InMaintenance bool       `json:"in_maintenance,omitempty"` // PostgreSQL is unmanaged because of a maintenance.

	Conditions Conditions `json:"conditions,omitempty"`
	// Clients says whether an ordinary client can use this server. Only a primary that accepts clients sets it.
	Clients     ClientProbe `json:"clients,omitzero"`
	UnhealthyAt time.Time   `json:"unhealthy_at,omitzero"` // when a fault last began or ended; Apply sets it

	Outage Outage `json:"outage,omitzero" since:"4"`

	Parameters     uint64 `json:"parameters,omitempty"` // the revision of parameters that PostgreSQL has read
	PendingRestart bool   `json:"pending_restart,omitempty"`
	// LowersLimits means that the pending restart lowers a limit such as max_connections. The primary must then restart
	// before its standbys.
	LowersLimits bool `json:"lowers_limits,omitempty"`
	// RaisesLimits means that the pending restart raises such a limit. The standbys must then restart first.
	RaisesLimits bool `json:"raises_limits,omitempty"`
	// SetAsideCount is the number of former data directories that the node has renamed and still keeps.
	SetAsideCount int `json:"set_aside,omitempty"`

	Delay string `json:"delay,omitempty"` // recovery_min_apply_delay of a standby; empty: none
	// Via is the standby that this node streams from. Empty means the primary.
	Via NodeID `json:"via,omitempty"`
	// Cascades means that the node streams from a standby, or will do so once it is no longer synchronous.
	Cascades bool `json:"cascades,omitempty"`

	Copied   int64         `json:"copied,omitempty"`    // bytes of the clone or rewind in progress
	ToCopy   int64         `json:"to_copy,omitempty"`   // the size of that clone or rewind
	Replayed int64         `json:"replayed,omitempty"`  // bytes of WAL replayed since the standby fell far behind
	ToReplay int64         `json:"to_replay,omitempty"` // bytes from that position to the end of WAL
	Rate     int64         `json:"rate,omitempty"`      // the speed of the clone, rewind or replay, in bytes per second
	TimeLeft time.Duration `json:"time_left,omitempty"` // the estimated remaining time of that work; 0 if unknown

	Citus CitusVersions `json:"citus,omitzero"`

	// Archived is how far a primary has archived its WAL.
	Archived Archived `json:"archived,omitzero"`
	// Flushed is how far the node's WAL is durable. Apply keeps the highest position that the node has ever reported.
	Flushed WALPosition `json:"flushed,omitzero"`
	// Stored is the WAL of a held standby that follows its primary.
	Stored StoredWAL `json:"stored,omitzero"`
}

// EqualIgnoringProgress reports whether two reports are equal apart from WAL positions, progress counters and
// timestamps.
func (r Report) EqualIgnoringProgress(o Report) bool {
	if !slices.Equal(r.Conditions, o.Conditions) {
		return false
	}
	r.At = o.At
	r.Receive = o.Receive
	r.Replay = o.Replay
	r.Copied = o.Copied
	r.ToCopy = o.ToCopy
	r.Archived.Timeline = o.Archived.Timeline
	r.Archived.LSN = o.Archived.LSN
	r.Archived.To = o.Archived.To
	r.Replayed = o.Replayed
	r.ToReplay = o.ToReplay
	r.Rate = o.Rate
	r.TimeLeft = o.TimeLeft
	r.Flushed = o.Flushed
	r.Stored = o.Stored
	r.UnhealthyAt = o.UnhealthyAt
	r.Outage.Age = o.Outage.Age
	r.Conditions = o.Conditions // An empty list equals nil.
	return reflect.DeepEqual(r, o)
}

// Fault returns the condition that makes the node unhealthy, or the zero Condition.
func (r Report) Fault() Condition { return r.Conditions.Find(Faults...) }

// IsUnhealthy reports whether the node reports a fault, such as a full disk or hanging WAL writes.
func (r Report) IsUnhealthy() bool { return r.Conditions.Has(Faults...) }

// CannotRestart reports whether the server is running, but would fail to start again.
func (r Report) CannotRestart() bool { return r.Conditions.Has(StartBlockers...) }

// IsReadOnly reports whether default_transaction_read_only is on for some of the server's sessions.
func (r Report) IsReadOnly() bool {
	return r.IsReadOnlyLocally() || r.Conditions.Has(ReadOnlyByDatabase, ReadOnlyByRole)
}

// IsReadOnlyLocally reports whether the server's own configuration files turn default_transaction_read_only on, or make
// Citus read from standbys. Settings of databases and roles do not count, because they are the same on every member.
func (r Report) IsReadOnlyLocally() bool {
	return r.Conditions.Has(ReadOnlyByFile, ReadOnlyByAlterSystem, ReadOnlyByParameter)
}

// HasForeignData reports whether the node's data directory belongs to a different database cluster.
func (r Report) HasForeignData() bool { return r.Conditions.Has(ForeignData) }

// ArchiveError returns the error that keeps a primary from archiving WAL. It is empty if archiving works.
func (r Report) ArchiveError() string { return r.Conditions.Find(ArchiveFailing).Args[0] }

// IsFollowing reports whether a standby follows its primary as configured: by streaming, by reading the WAL archive, or
// by replaying with a delay.
func (r Report) IsFollowing() bool {
	return r.State == StateStreaming || r.State == StateArchiveRecovery || r.State == StateReplaying
}

// StreamsIn reports whether the node is a standby that streams the WAL of the given epoch.
func (r Report) StreamsIn(e Epoch) bool { return r.State == StateStreaming && r.Epoch == e }
