package decide

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"matriarch/fsm"
)

// View holds all inputs of a node's decision about its PostgreSQL. The agent builds a new View for each decision and
// never changes it.
type View struct {
	Self       fsm.NodeID
	State      *fsm.State
	Removed    bool   // The Raft leader says that this node was removed.
	Superseded bool   // An operator has rebuilt this node's cluster elsewhere with 'matriarch recover'.
	Instance   string // Instance identifies the present sentinel.
	// LeaseLeft is the remaining lease time, according to the last answered keepalive. On a primary it refers to the
	// lease of Sentinel.Epoch, and on a standby to this node's lease in State.
	LeaseLeft time.Duration
	// StateIsFresh means that this agent process has received an answer to a keepalive for that lease, and that State
	// is at least as new as the answer.
	StateIsFresh bool
	// IsReplayingLog means that State may not yet include Raft entries from before the start of this agent process.
	IsReplayingLog bool
	// LeaseConfirmed means that LeaseLeft rests only on keepalives that this agent process sent, and that State is at
	// least as new as their answers.
	LeaseConfirmed bool
	// PledgeLeft is the remaining time of this node's failsafe promise not to become primary.
	PledgeLeft          time.Duration
	IsSuspended         bool // The agent has suspended the primary, because its read lease has ended.
	Sentinel            Sentinel
	PG                  Postgres
	Local               Local
	Conf                Conf          // Conf has the values that are in effect in PostgreSQL.
	RolesEnsuredEpoch   fsm.Epoch     // The roles and databases were last verified in this epoch.
	Job                 fsm.NodeState // Job names the running action, if there is one.
	Backoff             time.Duration // Backoff is the time until a failed action may be repeated.
	LastFailure         string        // LastFailure is only displayed.
	ReconnectGeneration uint64        // ReconnectGeneration and Revision are the values that Conf should have.
	Revision            uint64
	// RunsExpiredTrial means that PostgreSQL still uses a trial parameter whose time has ended.
	RunsExpiredTrial bool

	// Shutdown is the clean shutdown that the postmaster found in the data directory at its start. It is set until the
	// server accepts connections or follows a primary.
	Shutdown Shutdown
	// WALMismatchEpoch is the last epoch whose primary could not confirm that it has this standby's WAL.
	WALMismatchEpoch fsm.Epoch
	// FailedRelinkEpoch is the last epoch in which this standby could not reuse its files after a major upgrade.
	FailedRelinkEpoch fsm.Epoch

	Unreachable      []fsm.NodeID  // Unreachable lists the members whose keepalives do not reach the Raft leader.
	RelayFailed      bool          // The standby that replicatefrom names has sent no WAL recently.
	ReplayStalledFor time.Duration // ReplayStalledFor is how long replay has stalled although the archive has more WAL.
}

// Shutdown locates the shutdown checkpoint of a primary that stopped cleanly. It is zero after any other stop.
type Shutdown struct {
	Timeline fsm.Timeline
	LSN      fsm.LSN // LSN is the start of the record.
}

// Sentinel is the state of the sentinel, which is the postmaster's parent process.
type Sentinel struct {
	Connected         bool
	SinceAnswer       time.Duration // SinceAnswer is the time since the sentinel's last answer.
	Postmaster        int           // Postmaster is a process id, or 0 if no process of PostgreSQL is left.
	ChildrenRemain    bool          // The postmaster has exited, but some of its children have not.
	Primary           bool          // The server is writable, however it was promoted.
	Epoch             fsm.Epoch     // Epoch is the epoch of the promotion.
	Adopted           bool          // The sentinel did not start this postmaster.
	Exit              fsm.Reason    // Exit says how the last postmaster ended.
	ExitMessage       string        // ExitMessage is the reason that the server's log gave, if any.
	Watchdog          fsm.Condition // Watchdog is zero if the watchdog is off.
	PromotionObstacle fsm.Condition // PromotionObstacle says why the sentinel would refuse a promotion.
	InMaintenance     bool          // The server is unmanaged: the sentinel never fences it.
}

// Postgres is the observed state of the server.
type Postgres struct {
	Reachable         bool
	UnreachableReason string
	RefusesLogins     bool // The server runs, but refuses all of the agent's logins.
	InRecovery        bool
	Timeline          fsm.Timeline
	LSN               fsm.LSN // LSN is the end of the replayed WAL.
	ReplayComplete    bool    // The standby has replayed all of its WAL and receives none.
	ReplayObstacle    string  // ReplayObstacle says what blocks replay at present, if anything.
	Streaming         bool
	WALRemoved        bool   // The upstream has removed WAL that this standby needs.
	UpstreamRefusal   string // UpstreamRefusal says why the upstream sends no WAL, if that is known.
	HasArchive        bool
	ArchiveMissesWAL  bool // The archive does not have the removed WAL either.
	// LimitsTooLow means that replay has stopped, because a limit such as max_connections is lower than on the server
	// that wrote the WAL.
	LimitsTooLow bool
	CopySlots    bool // The primary's logical slots can be copied while this standby is stopped.
	// SlotsOutdated means that replication slots for members must be created or dropped. A primary has a slot for every
	// other member, and a standby has a slot for each member that cascades from it.
	SlotsOutdated bool
	Senders       []Sender

	// SyncOverridden is true if a primary's effective synchronous_standby_names matches none of the recorded
	// synchronous standby sets, or if it had a false standby. It stays true until the Raft log records that.
	SyncOverridden bool

	// Stuck means that the standby has not streamed for several seconds, although the primary accepts its connection
	// and has the WAL that it needs.
	Stuck bool
	// AbandonedTimeline is a timeline that the standby may be waiting for, although the primary's timeline does not
	// descend from it. It is 0 unless the standby has replayed all of its WAL and would choose the primary's timeline
	// after a restart.
	AbandonedTimeline fsm.Timeline

	Delayed bool // The setting recovery_min_apply_delay is in effect.
	// End is the end of the WAL, replayed or not. It is set only on a delayed standby without an upstream.
	End         fsm.LSN
	EndTimeline fsm.Timeline
}

// Sender describes a member's walsender, as the primary's pg_stat_replication shows it. Only a standby that connects
// with its application_name for the current epoch counts.
type Sender struct {
	Node          fsm.NodeID
	Streaming     bool
	CatchingUp    bool          // The standby is connected, but its walsender has not reached the end of the WAL yet.
	Lag           int64         // Lag is the number of bytes that the standby has not flushed yet.
	MissingFor    time.Duration // MissingFor is the time since a standby that does not stream last kept up or advanced.
	BehindFor     time.Duration // BehindFor is how long a streaming standby has left some WAL unacknowledged.
	StalledFor    time.Duration // StalledFor is how long a connected standby has been behind without advancing.
	Flush, Replay fsm.LSN       // Flush and Replay are the positions in the standby's last reply, or 0.
	// UsesPatroniName means that the standby streams under its name in Group.InheritedSync, so it is not missing.
	UsesPatroniName bool `json:",omitempty"`
	// IsNodeMissing means that the Raft leader no longer gets keepalives from the standby's node, so its report is old.
	IsNodeMissing bool `json:",omitempty"`
}

// Local holds a node's local facts: what is in its data directory, and the durable records that the agent keeps outside
// that directory.
type Local struct {
	HasData bool
	// Damage says that the control file or PG_VERSION is unusable, or that the directory's volume is missing. It is
	// only displayed. HasData is then true, because the directory may still have the only copy of some commits.
	// SystemID is empty without an intact control file.
	Damage  string
	Promise fsm.Epoch                  // The node follows no epoch below Promise.
	Lineage map[fsm.Timeline]fsm.Epoch // Lineage maps each local timeline to the epoch that created it.
	// Unfinished describes an interrupted clone or rewind that left no startable data. It is only displayed.
	Unfinished       string
	RewindFailed     bool // Unfinished describes a rewind.
	CloneInterrupted bool // A clone was interrupted before it changed the data directory.
	SystemID         string
	PendingRewind    PendingRewind // is zero unless Unfinished describes a rewind that can continue
	// ConvertingTo is the system identifier of the directory into which a major upgrade has begun to move the data.
	ConvertingTo string
	// Pledge is the length of the longest failsafe promise not to become primary that may still be in force.
	Pledge    time.Duration
	Unmanaged bool // A postmaster runs that no sentinel started or watches.
	Frozen    bool // That postmaster is stopped by a signal.
	Writable  bool // That postmaster runs without standby.signal.
	// MaintenanceNumber identifies the maintenance during which the server is unmanaged. It is 0 for a managed server.
	MaintenanceNumber uint64
	// IsOlderCopy means that the data directory was replaced by an older copy, which may be missing commits that this
	// node has acknowledged.
	IsOlderCopy bool

	// StoppedAsPrimary is set if the server has followed no other server since its clean shutdown as a primary.
	StoppedAsPrimary bool
}

// PendingRewind describes an interrupted rewind whose remaining steps can be repeated.
type PendingRewind struct {
	Epoch           fsm.Epoch // Epoch is the epoch of the primary that was the source.
	Fork            fsm.LSN
	NeedsOnlyReplay bool // pg_rewind has finished, so the data depends on the WAL of that very primary.
}

// HasUsableData reports whether PostgreSQL can be started on the data directory.
func (l Local) HasUsableData() bool { return l.HasData && l.Unfinished == "" && l.Damage == "" }

// LineageOf returns the epoch in which one of this node's timelines was created. If the timeline has no record, the
// result is the epoch of the node's last attempted promotion, which the agent stores beforehand under timeline 0. Such
// a timeline was created by a promotion whose result the agent could not record.
func (l Local) LineageOf(tl fsm.Timeline) fsm.Epoch {
	if e, ok := l.Lineage[tl]; ok {
		return e
	}
	return l.Lineage[0]
}

// newestEpoch returns the newest of the given epochs and of the epochs that created this node's timelines. At least one
// epoch must be given.
func (l Local) newestEpoch(others ...fsm.Epoch) fsm.Epoch {
	return slices.MaxFunc(slices.AppendSeq(others, maps.Values(l.Lineage)), compareEpoch)
}

// Phase says which connections pg_hba.conf admits: a new primary admits the cluster's nodes before it admits writing
// clients. Read-only clients are admitted in every phase.
type Phase string

// These are the phases.
const (
	Closed  Phase = "closed"  // Only readers are admitted.
	Members Phase = "members" // The cluster's nodes are admitted too.
	Open    Phase = "open"    // Writing clients are admitted too.
)

// Conf is the part of PostgreSQL's configuration that depends on the node's role and on the replicated state.
type Conf struct {
	Phase Phase
	Sync  fsm.SyncSet
	// InheritedSync, if not nil, replaces Sync in synchronous_standby_names during a takeover from Patroni.
	InheritedSync *fsm.InheritedSync
	// Order lists the standbys of Sync.S by priority, for FIRST in synchronous_standby_names. Nil means ANY.
	Order               []fsm.NodeID
	Epoch               fsm.Epoch  // Epoch is the epoch of the standby names in Sync, or of the upstream.
	Upstream            fsm.NodeID // Upstream is empty if the server follows no other.
	Access              string     // Access lists the addresses that the phase Members admits; see fsm.State.Addresses.
	ReconnectGeneration uint64     // See the function ReconnectGeneration.
	DatabaseCount       int        // DatabaseCount is the number of databases that need worker processes.
	HasLogicalSlots     bool       // The group has logical slots, which standbys keep too.
	Security            string     // Security is the setting postgresql_tls, or empty for passwords.
	Revision            uint64     // Revision is the revision of the cluster's parameters.
	AsyncIfPromoted     bool       // Commits wait for no standby if an operator promotes this server manually.
	Archive             string     // Archive is the backup tool that archives the WAL, if there is one.
	FetchFromArchive    bool       // The standby fetches WAL that its upstream has removed.

	ClosedByDefault bool // ClosedByDefault is the cluster's setting of that name.

	Via      fsm.NodeID // Via is the standby that relays the WAL of Upstream, if any.
	NoStream bool       // The WAL arrives only through the archive.
	NoSlot   bool       // The standby has no slot on the primary, and keeps no copies of slots.
	// FetchHistory makes a NoStream standby run a walreceiver only to fetch timeline history files. The walreceiver has
	// no slot, so it gets no WAL.
	FetchHistory bool
	// AwaitsPromotion marks the closed configuration with which the candidate of a switchover follows its stopping
	// primary. The server can be promoted with it: commits wait until the primary's configuration replaces it.
	AwaitsPromotion bool
	// SkipsZeroFill makes a standby create WAL segments without filling them with zeros, because clients may be waiting
	// for a shutdown checkpoint or a first commit in such a segment.
	SkipsZeroFill bool
}

// Equal reports whether two configurations are the same. A nil list equals an empty list.
func (c Conf) Equal(o Conf) bool {
	sameLists := c.Sync.Equal(o.Sync) && slices.Equal(c.Order, o.Order)
	c.Sync, c.Order = o.Sync, o.Order // An empty list equals nil.
	return sameLists && reflect.DeepEqual(c, o)
}

// Detached returns the configuration with the replication settings cleared, for a standby that stops following its
// primary. The other fields stay the same, because changing them would make Citus sessions reconnect.
func (c Conf) Detached() Conf {
	c.Upstream = ""
	c.Epoch = fsm.Epoch{}
	c.Sync = fsm.SyncSet{}
	c.Order = nil
	c.FetchFromArchive = false
	c.Via = ""
	c.NoStream = false
	c.NoSlot = false
	c.FetchHistory = false
	c.InheritedSync = nil
	c.AwaitsPromotion = false
	c.SkipsZeroFill = false
	return c
}
