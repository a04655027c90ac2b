package agent

import (
	"context"
	"errors"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Control gives the agent access to the Raft cluster and its replicated state.
type Control interface {
	// State returns this node's copy of the replicated state, which may be stale.
	State() *fsm.State
	// Submit proposes a command through the Raft leader, and returns the result.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// Read returns a state that includes every entry that was committed before the call.
	Read(ctx context.Context) (*fsm.State, error)
	// SinceLeaderContact returns the time since the last contact with a Raft leader. It is 0 on the leader, and
	// negative if there has been no contact.
	SinceLeaderContact() time.Duration
	// Keepalive sends one keepalive to the Raft leader and waits for the answer.
	Keepalive(ctx context.Context, k lease.Keepalive) (lease.KeepaliveAnswer, error)
}

// Peers reaches the other members of the node's group.
type Peers interface {
	// RequestPledge asks a member to promise that it will not become primary for a limited time. It returns an error if
	// the member refuses or does not answer.
	RequestPledge(ctx context.Context, member fsm.Node, r decide.PledgeRequest) error
	// RequestReadLease asks a standby to renew this primary's read lease. It returns an error if the standby refuses or
	// does not answer in time.
	RequestReadLease(ctx context.Context, standby fsm.Node, r decide.ReadLeaseRequest) error
	// CompareWAL returns nil if this node's WAL ends on timeline tl, and a member has all of it. The error wraps
	// ErrWALMismatch if that is not so, or if either node cannot read its WAL. After any other error, the call may be
	// repeated.
	CompareWAL(ctx context.Context, member fsm.Node, tl fsm.Timeline) error
	// PingPostgres returns an error unless a member's PostgreSQL port answers.
	PingPostgres(ctx context.Context, member fsm.Node) error
}

// ErrWALMismatch means that a member's WAL is not known to contain this node's.
var ErrWALMismatch = errors.New("the primary could not confirm that it has this node's WAL")

// LocalReader reads what is known about the node without a connection to PostgreSQL.
type LocalReader interface {
	// Local returns the facts that the node has stored on its own disk, and the state of its data directory.
	Local() (decide.Local, error)
}

// Observer gathers the facts about PostgreSQL on which the agent bases its decisions.
type Observer interface {
	LocalReader
	// Observe queries the running server.
	Observe(ctx context.Context, t Topology) Observation
}

// Recorder writes the facts that a node keeps on its own disk, outside the Raft log.
type Recorder interface {
	// SetLineage records the epoch that created each of the timelines. Timeline 0 stands for all unlisted timelines.
	SetLineage(epochs map[fsm.Timeline]fsm.Epoch) error
	// SetPledge records for how long the node has promised not to become primary. A length of 0 clears the promise.
	SetPledge(length time.Duration) error
	// SetMaintenanceIndex records the Raft index that began the current maintenance, during which the server is
	// unmanaged. An index of 0 clears the record.
	SetMaintenanceIndex(maintenance uint64) error
}

// Configurator changes PostgreSQL's configuration.
type Configurator interface {
	// Configure writes and reloads the configuration, and verifies the effective values. If the new configuration has
	// no upstream server to stream from, Configure also terminates the walreceiver.
	Configure(ctx context.Context, t Topology, c decide.Conf) error
	// AppliedConf returns the last configuration that Configure has seen in effect.
	AppliedConf() decide.Conf
	// PrepareStart writes the configuration for a start as a standby. If c names an upstream server, PostgreSQL is
	// already starting, and PrepareStart signals it to reload.
	PrepareStart(ctx context.Context, t Topology, c decide.Conf) error
	// PromiseEpoch durably records that this node follows no primary of an epoch below e. It also disconnects the
	// standby from such a primary, and deletes the credentials for reconnecting.
	PromiseEpoch(ctx context.Context, t Topology, e fsm.Epoch) error
	// ActivateSyncCommit returns once every commit waits for the configured synchronous standbys, which takes a
	// checkpoint. The checkpoint continues if ctx ends, and the next call waits for the same checkpoint.
	ActivateSyncCommit(ctx context.Context) error
}

// Rebuilder creates, replaces and rewinds the data directory.
type Rebuilder interface {
	InitDB(ctx context.Context) error
	// IdentifySystem returns the system identifier and the timeline of the data directory.
	IdentifySystem(ctx context.Context) (string, fsm.Timeline, error)
	// Clone replaces the data directory with a base backup of the source member, or with a backup from the repository
	// if the settings prefer that.
	Clone(ctx context.Context, from RebuildSource, opts CloneOptions) error
	// CheckCloneSpace returns an error if a clone of the member would not fit. It changes nothing.
	CheckCloneSpace(ctx context.Context, from fsm.Node, opts CloneOptions) error
	// Rewind discards the changes after fork, where the source's timeline branched off.
	Rewind(ctx context.Context, t Topology, from RebuildSource, fork fsm.LSN) error
	// CopyProgress returns the copied and the total bytes of the running clone or rewind. It returns zeros if neither
	// is running.
	CopyProgress() (copied, total int64)
	// TrimWAL moves the WAL of timeline tl from the position fork onward out of pg_wal. The standby must be stopped,
	// and must not have replayed any of that WAL.
	TrimWAL(ctx context.Context, tl fsm.Timeline, fork fsm.LSN) error
	// InstallRestoredCopy replaces the stopped server's data directory with the result of a restore. It is idempotent.
	InstallRestoredCopy(ctx context.Context, restoreID string) error
}

// Replayer inspects a standby's WAL and its replay.
type Replayer interface {
	// FindWALEnd waits until the standby receives no more WAL, and returns the end of the WAL on its disk, whether or
	// not it has been replayed.
	FindWALEnd(ctx context.Context) (WALEnd, error)
	// FindTimelineFork returns the parent of a timeline, and the position at which the timeline branched off.
	FindTimelineFork(ctx context.Context, tl fsm.Timeline) (parent fsm.Timeline, fork fsm.LSN, err error)
	// UnblockReplay resumes a paused replay, and terminates the sessions that conflict with recovery.
	UnblockReplay(ctx context.Context) error
}

// SilentSenderLimit is how long a new primary waits for replies from a standby that its commits do not need.
const SilentSenderLimit = 3 * time.Second

// Promoter performs the steps before and after the sentinel's promotion of the server.
type Promoter interface {
	// PreparePromotion drops the logical slots that were not completely synchronized to this standby, which must have
	// replayed all its WAL. If the server last stopped cleanly as a primary, PreparePromotion also restores the
	// contents of its unlogged tables. It is idempotent.
	PreparePromotion(ctx context.Context, t Topology) error
	// AwaitPromotion waits until the server is out of recovery. It returns the new timeline, its parent timeline and
	// the position of the fork.
	AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error)
	// PassSyncBarrier waits until every walsender uses the new synchronous_standby_names. It then waits until the
	// required number of synchronous standbys have flushed the primary's current WAL.
	PassSyncBarrier(ctx context.Context, t Topology, c decide.Conf) error
	// MakeFirstCommit commits the first transaction of an epoch, and waits for the synchronous standbys to confirm it.
	// It must follow PassSyncBarrier, because a server without transaction IDs skips the commit.
	MakeFirstCommit(ctx context.Context, e fsm.Epoch) error
	// EnsureRolesAndDatabases creates the roles and databases that the group must have.
	EnsureRolesAndDatabases(ctx context.Context, t Topology) error
}

// SlotManager maintains replication slots.
type SlotManager interface {
	// EnsureMemberSlots ensures that the lease holder has a physical slot for each other member. On a standby without
	// the lease, it keeps slots only for the cascading standbys below that standby. Both keep the retention slot.
	EnsureMemberSlots(ctx context.Context, t Topology) error
	// ReconcileSlots creates, advances and drops the group's permanent slots, on the primary or on a standby. It
	// returns the Raft commands that record the results.
	ReconcileSlots(ctx context.Context, t Topology, primary fsm.Node) ([]fsm.Command, error)
	// ListMissingSlots returns the names of the group's logical slots that the running server does not have.
	ListMissingSlots(ctx context.Context, t Topology) ([]string, error)
}

// ShutdownReader reports the progress of a PostgreSQL shutdown.
type ShutdownReader interface {
	// ReadShutdownState returns the timeline and the position of a primary's shutdown checkpoint. The result ok is
	// false unless the shutdown was clean. A primary that only waits for standbys to confirm the checkpoint record
	// counts as shut down.
	ReadShutdownState(ctx context.Context) (tl fsm.Timeline, last fsm.LSN, ok bool, err error)
	// WritesShutdownCheckpoint reports whether a stopping primary has ended all sessions and is writing dirty pages.
	WritesShutdownCheckpoint(ctx context.Context) bool
	// ListBackends returns the PIDs of the processes that must exit before the shutdown checkpoint can begin.
	ListBackends() []int
	// CountWakeups returns a number that changes while a process works, or 0 if the process does not exist.
	CountWakeups(pid int) uint64
}

// The methods of Sentinel return these errors.
var (
	// ErrSentinelGone means that the sentinel's process has exited, as opposed to being slow.
	ErrSentinelGone = errors.New("the sentinel (PostgreSQL's supervisor process) has exited")
	// ErrIneligible means that this host must not run a primary, because a required watchdog is missing.
	ErrIneligible = errors.New("this host cannot run the primary without the required watchdog")
	// ErrEpochRefused means that an earlier agent process asked the sentinel never to promote the server under this
	// epoch.
	ErrEpochRefused = errors.New("the sentinel (fencing process) refuses a promotion in this epoch: " +
		"this node has already declined this lease")
)

// Sentinel is the parent process of PostgreSQL. It fences a primary whose deadline has passed.
type Sentinel interface {
	// Instance identifies the sentinel's process. A lease is granted to one instance.
	Instance() string
	// Ping returns the sentinel's status.
	Ping(ctx context.Context) (decide.Sentinel, error)
	// Events signals that the status has changed.
	Events() <-chan struct{}
	// IsPostmasterFrozen reports whether the postmaster is stopped by a signal. It never blocks.
	IsPostmasterFrozen() bool
	// SuspendServer stops all processes of PostgreSQL with a signal, and ResumeServer continues them. Neither waits for
	// the sentinel or a disk.
	SuspendServer() error
	ResumeServer() error
	// ResumeServerForShutdown continues a suspended server with a fast shutdown, so that it answers no further query.
	ResumeServerForShutdown() error
	// RememberedDeadline returns the epoch and the lease deadline that the sentinel last received, possibly from an
	// earlier agent process. The boolean is false if the sentinel has no deadline.
	RememberedDeadline() (fsm.Epoch, lease.Stamp, bool)
	// SetDeadline sets the time at which a primary of the epoch is fenced.
	SetDeadline(ctx context.Context, e fsm.Epoch, until lease.Stamp) error
	// Start starts PostgreSQL as a standby.
	Start(ctx context.Context) error
	// Stop returns when no process of PostgreSQL is left. A fast shutdown becomes immediate if it makes no progress.
	Stop(ctx context.Context, immediate bool) error
	// Promote makes PostgreSQL writable. It may return ErrIneligible or ErrEpochRefused.
	Promote(ctx context.Context, e fsm.Epoch) error
	// RefuseEpoch ensures that this sentinel process never promotes the server under the epoch e.
	RefuseEpoch(ctx context.Context, e fsm.Epoch) error
	// Adopt makes the sentinel supervise a server that it did not start. While fencing is suspended, an adopted primary
	// needs no lease deadline, and the sentinel reports e as its epoch.
	Adopt(ctx context.Context, e fsm.Epoch) error
	// SuspendFencing keeps the sentinel from stopping the server for any reason, until ResumeFencing is called.
	SuspendFencing(ctx context.Context) error
	// ResumeFencing makes the sentinel enforce the lease again: a primary of epoch e may run up to the given deadline.
	// If e is zero, a writable server is stopped at once.
	ResumeFencing(ctx context.Context, e fsm.Epoch, until lease.Stamp) error
	// Replace starts a new sentinel in place of one that has exited. PostgreSQL is not affected.
	Replace(ctx context.Context) error
	// KillAndReplace kills every process of PostgreSQL without the sentinel's help, and starts another sentinel.
	KillAndReplace(ctx context.Context) error
}

// Hooks runs the scripts that the operator has configured for events such as a promotion.
type Hooks interface {
	// PrePromote runs before a promotion. If it returns an error, the lease is released.
	PrePromote(ctx context.Context, t Topology, e fsm.Epoch) error
	// BeforeStop runs before a clean shutdown of a server with the given role. The shutdown waits for it.
	BeforeStop(ctx context.Context, t Topology, role fsm.ServerRole)
	// Notify queues a callback such as OnStart. It never blocks.
	Notify(t Topology, callback string, role fsm.ServerRole, e fsm.Epoch)
	// Drain waits until the queued callbacks have run. Notify must not be called afterwards.
	Drain(ctx context.Context)
}
