package agent

import (
	"context"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Control is the control plane as a node uses it.
type Control interface {
	State() *fsm.State
	// Submit proposes a command, through the leader, and answers what became of it.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// Read answers a state that has everything committed when it was called.
	Read(ctx context.Context) (*fsm.State, error)
	// SinceLeaderContact is how long ago a Raft leader was heard of: 0 on the leader itself, negative when never.
	SinceLeaderContact() time.Duration
	// Keepalive sends one keepalive to the leader and waits for its answer.
	Keepalive(ctx context.Context, b lease.Keepalive) (lease.KeepaliveAnswer, error)
}

// Topology is what a node's PostgreSQL must know of the group: which members to admit, whose slots to keep, how standbys are called.
type Topology struct {
	Self       fsm.NodeID
	Group      fsm.Group
	Members    []fsm.Node // of the group
	Addresses  string     // of all servers, as fsm.State.Addresses: their managers and Citus nodes may connect
	Databases  []string
	Citus      bool
	Absent     []fsm.NodeID     // members that have not been heard of for so long that nothing is kept for them
	Security   fsm.LinkSecurity // how links prove themselves
	Parameters fsm.Parameters   // what operators have set for this node's server
	Backups    fsm.Backups

	ClosedByDefault bool       // see fsm.Settings
	Proxies         []fsm.Node // the nodes whose proxy leads to this group

	Incarnation, Index uint64 // identify the replicated state that supplied these fields
}

// Replay is how far a standby shows what its primary committed.
type Replay struct {
	Paused bool      `json:"paused,omitempty"` // by pg_wal_replay_pause
	At     time.Time `json:"at,omitzero"`      // when the last commit was made that it has replayed; zero: none
}

// WALEnd describes the end of the WAL on a standby's disk.
type WALEnd struct {
	Timeline      fsm.Timeline
	LSN           fsm.LSN // the end of the last complete record
	Extent        fsm.WALExtent
	ReplayBlocker string // what blocks replay, for display; empty if nothing does
}

// Observation is what PostgreSQL says of itself.
type Observation struct {
	PG             decide.Postgres // Senders without Missing
	Conf           decide.Conf     // effective values
	ReceiveLSN     fsm.LSN
	ApplyDelay     string // recovery_min_apply_delay of a standby; empty: none
	Replay         Replay
	Version        int
	PendingRestart []string // settings that wait for a restart
	IsPendingStale bool     // Pending is older than the last reload
	LowersLimits   bool     // see fsm.Report.LowersLimits
	SetAsideCount  int
	SetAsidePaths  []string // where that is

	Conditions fsm.Conditions

	Flushed fsm.WALPosition // how far the WAL is durable, without the epoch; zero if unknown

	SyncResets uint64 // how often an ALTER SYSTEM SET synchronous_standby_names was undone; 0 if unknown

	Archived fsm.Archived // of a primary: what the archive has

	Slots []decide.SlotSeen
}

// Postgres works on the node's one PostgreSQL. Every method may block; all end with ctx.
type Postgres interface {
	Observe(ctx context.Context, r Topology) Observation
	Local() (decide.Local, error)
	InitDB(ctx context.Context) error
	// IdentifySystem reads system identifier and timeline of the data directory.
	IdentifySystem(ctx context.Context) (string, fsm.Timeline, error)
	// Clone replaces the data directory. from is the member to copy unless a backup serves.
	// lineage is that of the primary of epoch: see decide.Local.
	Clone(ctx context.Context, from fsm.Node, epoch fsm.Epoch, lineage map[fsm.Timeline]fsm.Epoch, how CloneOptions) error
	// CheckCloneSpace reports why a clone of the node could not be made now. It changes nothing.
	CheckCloneSpace(ctx context.Context, from fsm.Node, how CloneOptions) error
	// CopyProgress is how far the clone or rewind under way has come, in bytes; 0, 0 when there is none.
	CopyProgress() (copied, size int64)
	Rewind(ctx context.Context, from fsm.Node, epoch fsm.Epoch, lineage map[fsm.Timeline]fsm.Epoch, fork fsm.LSN) error
	// TrimWAL sets aside the WAL of a timeline from fork on, unless the stopped standby has replayed some of it.
	TrimWAL(ctx context.Context, tl fsm.Timeline, fork fsm.LSN) error
	// Configure writes, reloads and verifies by the effective values. Leaving an upstream ends the walreceiver.
	Configure(ctx context.Context, r Topology, c decide.Conf) error
	// AppliedConf is what Configure set last and saw in force.
	AppliedConf() decide.Conf
	// PrepareStart gets everything ready for a start as standby with this configuration. With an upstream the server is starting already, and is told.
	PrepareStart(ctx context.Context, r Topology, c decide.Conf) error
	// RepairRoles gives our superusers back, in the data directory of a stopped server, what they need to log in. No other server has what it writes.
	RepairRoles(ctx context.Context) error
	// PromiseEpoch makes the promise durable and makes this server unable to follow any epoch below it.
	PromiseEpoch(ctx context.Context, r Topology, e fsm.Epoch) error
	// FindWALEnd returns where the WAL on a standby's disk ends, replayed or not, once nothing more is received.
	FindWALEnd(ctx context.Context) (WALEnd, error)
	// UnblockReplay ends what keeps replay from going on: a pause, or sessions that read what the log removes.
	UnblockReplay(ctx context.Context) error
	// InstallRestoredCopy puts the restored copy that a restore has made in the place of the data directory of this stopped server. It may be repeated.
	InstallRestoredCopy(ctx context.Context, restore string) error
	// SetLineage writes down which epoch made each of these timelines; timeline 0 stands for any that is not listed.
	SetLineage(made map[fsm.Timeline]fsm.Epoch) error
	// SetPledge writes down for how long this node has pledged not to become primary; 0: it has not. See decide.Local.
	SetPledge(length time.Duration) error
	// SetFree writes down the maintenance in which the server is left alone; 0: it is managed. See decide.Local.
	SetFree(maintenance uint64) error
	// AwaitPromotion waits until the server is out of recovery and says what its promotion made.
	AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error)
	// FindTimelineFork says which timeline a timeline held here left, and where; it works on a standby, too.
	FindTimelineFork(ctx context.Context, tl fsm.Timeline) (parent fsm.Timeline, fork fsm.LSN, err error)
	// Ended says on which timeline, and with which last record, a primary ended cleanly; ok is false for any other end. While it still waits for
	// standbys to confirm that record it has ended already.
	Ended(ctx context.Context) (tl fsm.Timeline, last fsm.LSN, ok bool, err error)
	// EndSenders ends every walsender: a fast stop waits for them.
	EndSenders(ctx context.Context) error
	// EnsureMemberSlots makes the slots of the members on the lease holder, and on another standby keeps only those of Roster.Downstream.
	EnsureMemberSlots(ctx context.Context, r Topology) error
	// ReconcileSlots looks after the group's permanent slots, on its primary or on a standby of it.
	// It returns the commands that record what it has done.
	ReconcileSlots(ctx context.Context, r Topology, primary fsm.Node) (results []fsm.Command, err error)
	// PreparePromotion drops incomplete copies of logical slots on a standby that has replayed all its WAL, and gives
	// a cleanly stopped primary its unlogged tables back. The call may be repeated.
	PreparePromotion(ctx context.Context, r Topology) error
	// WritesShutdownCheckpoint reports whether a stopping primary has ended all sessions and is writing dirty pages.
	WritesShutdownCheckpoint(ctx context.Context) bool
	// ActivateSyncCommit returns once every commit waits for the standbys that are named now. What it began goes on when ctx ends; the next call waits for that.
	ActivateSyncCommit(ctx context.Context) error
	// PassSyncBarrier passes when no walsender that releases commits goes by an older setting and K of S have flushed what the primary has now.
	PassSyncBarrier(ctx context.Context, r Topology, c decide.Conf) error
	// MakeFirstCommit makes one synchronous commit.
	MakeFirstCommit(ctx context.Context, e fsm.Epoch) error
	// Try opens a new session and, on a primary, writes through the log, durable here only. connected is called once the session is there.
	Try(ctx context.Context, primary bool, connected func()) fsm.Trial
	// Disks looks at the file systems of the data directory and of its log. It may hang with them.
	Disks() []fsm.Disk
	// Stopped reports whether the postmaster is stopped by a signal. It never hangs.
	Stopped() bool
	// EnsureRolesAndDatabases makes roles and databases that the group must have, on a primary.
	EnsureRolesAndDatabases(ctx context.Context, r Topology) error
}

// Sentinel is the parent of PostgreSQL.
type Sentinel interface {
	Instance() string
	// Ping asks for the status and answers within the context.
	Ping(ctx context.Context) (decide.Sentinel, error)
	// RememberedDeadline is the deadline an earlier agent gave to this very instance.
	RememberedDeadline() (fsm.Epoch, lease.Stamp, bool)
	Start(ctx context.Context) error
	Stop(ctx context.Context, immediate bool) error
	// Promote answers ErrIneligible when this host must not have a primary, ErrEpochRefused when another epoch is needed.
	Promote(ctx context.Context, e fsm.Epoch) error
	// Adopt watches a server that it did not start. After SuspendFencing a primary needs no deadline, and is shown under e.
	Adopt(ctx context.Context, e fsm.Epoch) error
	// SuspendFencing leaves the server alone, whatever it does, until Hold.
	SuspendFencing(ctx context.Context) error
	// ResumeFencing ends that: a primary goes on under this deadline. Without an epoch one that is writable ends at once.
	ResumeFencing(ctx context.Context, e fsm.Epoch, until lease.Stamp) error
	// Replace starts another sentinel where there is none, and touches no server.
	Replace(ctx context.Context) error
	// RefuseEpoch makes sure that this instance never promotes under e.
	RefuseEpoch(ctx context.Context, e fsm.Epoch) error
	SetDeadline(ctx context.Context, e fsm.Epoch, until lease.Stamp) error
	// Events fires when something changed: ping again.
	Events() <-chan struct{}
	// KillAndReplace kills every process of PostgreSQL without the sentinel's help and starts another sentinel.
	KillAndReplace(ctx context.Context) error
}

// Peers are the other members of the group.
type Peers interface {
	// RequestPledge asks a member for its pledge. An error says why it refused, or that it did not answer.
	RequestPledge(ctx context.Context, to fsm.Node, r decide.PledgeRequest) error
}

// Hooks are the operator's own commands.
type Hooks interface {
	// PrePromote runs before a promotion; an error gives the lease back.
	PrePromote(ctx context.Context, r Topology, e fsm.Epoch) error
	// BeforeStop runs before PostgreSQL, of that role, is stopped cleanly, and is waited for.
	BeforeStop(ctx context.Context, r Topology, role string)
	// Notify tells what has become of PostgreSQL: OnStart and the like. It never blocks.
	Notify(r Topology, action, role string, e fsm.Epoch)
	// Drain waits until everything told has been dealt with. Nothing may be told afterwards.
	Drain(ctx context.Context)
}

// noHooks runs nothing.
type noHooks struct{}

// PrePromote implements Hooks.
func (noHooks) PrePromote(context.Context, Topology, fsm.Epoch) error { return nil }

// BeforeStop implements Hooks.
func (noHooks) BeforeStop(context.Context, Topology, string) {}

// Notify implements Hooks.
func (noHooks) Notify(Topology, string, string, fsm.Epoch) {}

// Drain implements Hooks.
func (noHooks) Drain(context.Context) {}
