package agent

import (
	"context"
	"errors"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Control is the control plane, as a node uses it.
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
	// RequestPledge asks a member to pledge that it will not become primary. It returns an error if the member
	// refuses or does not answer.
	RequestPledge(ctx context.Context, member fsm.Node, r decide.PledgeRequest) error
}

// LocalReader reads what is known about the node without a connection to PostgreSQL.
type LocalReader interface {
	// Local returns the node's durable record and the state of its data directory.
	Local() (decide.Local, error)
}

// Observer gathers the facts about PostgreSQL that the rules need.
type Observer interface {
	LocalReader
	// Observe queries the running server.
	Observe(ctx context.Context, t Topology) Observation
}

// Recorder writes the node's durable record, which LocalReader reads.
type Recorder interface {
	// SetLineage records the epoch that created each of the timelines. Timeline 0 stands for all unlisted timelines.
	SetLineage(epochs map[fsm.Timeline]fsm.Epoch) error
	// SetPledge records for how long the node has pledged not to become primary. 0 clears the pledge.
	SetPledge(length time.Duration) error
	// SetMaintenanceIndex records the maintenance during which the server is not managed. 0 clears the record.
	SetMaintenanceIndex(maintenance uint64) error
}

// Configurator changes PostgreSQL's configuration.
type Configurator interface {
	// Configure writes and reloads the configuration, and verifies the effective values. If the server leaves its
	// upstream, Configure also ends the walreceiver.
	Configure(ctx context.Context, t Topology, c decide.Conf) error
	// AppliedConf returns the last configuration that Configure has seen in effect.
	AppliedConf() decide.Conf
	// PrepareStart writes the configuration for a start as a standby. If c has an upstream, the server is already
	// starting, and is signaled.
	PrepareStart(ctx context.Context, t Topology, c decide.Conf) error
	// PromiseEpoch makes the promise durable, and makes the server unable to follow any older epoch.
	PromiseEpoch(ctx context.Context, t Topology, e fsm.Epoch) error
	// ActivateSyncCommit returns once every commit waits for the synchronous standbys that are configured now. The
	// work continues when ctx ends, and the next call waits for the same work.
	ActivateSyncCommit(ctx context.Context) error
}

// Rebuilder creates, replaces and rewinds the data directory.
type Rebuilder interface {
	InitDB(ctx context.Context) error
	// IdentifySystem returns the system identifier and the timeline of the data directory.
	IdentifySystem(ctx context.Context) (string, fsm.Timeline, error)
	// Clone replaces the data directory with a copy of the source or, if the rules prefer that, of a backup.
	Clone(ctx context.Context, from RebuildSource, opts CloneOptions) error
	// CheckCloneSpace returns an error if a clone of the member would not fit. It changes nothing.
	CheckCloneSpace(ctx context.Context, from fsm.Node, opts CloneOptions) error
	// Rewind discards the changes after fork, where the source's timeline branched off.
	Rewind(ctx context.Context, from RebuildSource, fork fsm.LSN) error
	// CopyProgress returns the bytes done and the total of the running clone or rewind, or zeros if none is running.
	CopyProgress() (copied, total int64)
	// TrimWAL sets aside a timeline's WAL from fork onward, unless the stopped standby has replayed a part of it.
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

// Promoter performs the steps before and after the sentinel's promotion of the server.
type Promoter interface {
	// PreparePromotion drops incomplete copies of logical slots on a standby that has replayed all its WAL, and gives
	// a cleanly stopped primary its unlogged tables back. It is idempotent.
	PreparePromotion(ctx context.Context, t Topology) error
	// AwaitPromotion waits until the server is out of recovery, and returns the new timeline and its origin.
	AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error)
	// PassSyncBarrier returns once no walsender releases commits by an older synchronous_standby_names, and the
	// required number of synchronous standbys have flushed the primary's current WAL.
	PassSyncBarrier(ctx context.Context, t Topology, c decide.Conf) error
	// MakeFirstCommit makes the first synchronous commit of an epoch.
	MakeFirstCommit(ctx context.Context, e fsm.Epoch) error
	// EnsureRolesAndDatabases creates the roles and databases that the group must have.
	EnsureRolesAndDatabases(ctx context.Context, t Topology) error
}

// SlotManager maintains replication slots.
type SlotManager interface {
	// EnsureMemberSlots gives the lease holder a slot for each member. Any other standby keeps slots only for
	// Topology.Downstream.
	EnsureMemberSlots(ctx context.Context, t Topology) error
	// ReconcileSlots maintains the group's permanent slots on the primary or on one of its standbys. It returns the
	// commands that record its results.
	ReconcileSlots(ctx context.Context, t Topology, primary fsm.Node) ([]fsm.Command, error)
}

// ShutdownReader reports how far a server's shutdown has come.
type ShutdownReader interface {
	// ReadShutdownState returns the timeline and the position of a primary's shutdown checkpoint. ok is false unless
	// the shutdown was clean. A primary that only waits for standbys to confirm that record counts as shut down.
	ReadShutdownState(ctx context.Context) (tl fsm.Timeline, last fsm.LSN, ok bool, err error)
	// WritesShutdownCheckpoint reports whether a stopping primary has ended all sessions and is writing dirty pages.
	WritesShutdownCheckpoint(ctx context.Context) bool
}

// Errors of Sentinel's methods.
var (
	// ErrSentinelGone means that the sentinel's process has exited, as opposed to being slow.
	ErrSentinelGone = errors.New("the sentinel is gone")
	// ErrIneligible means that this host must not run a primary, because a required watchdog is missing.
	ErrIneligible = errors.New("this host must not have a primary")
	// ErrEpochRefused means that the sentinel will never promote under the epoch, at an earlier agent's request.
	ErrEpochRefused = errors.New("this epoch is used up")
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
	// RememberedDeadline returns the deadline that an earlier agent gave to this instance.
	RememberedDeadline() (fsm.Epoch, lease.Stamp, bool)
	// SetDeadline sets the time at which a primary of the epoch is fenced.
	SetDeadline(ctx context.Context, e fsm.Epoch, until lease.Stamp) error
	// Start starts PostgreSQL as a standby.
	Start(ctx context.Context) error
	// Stop returns when no process of PostgreSQL is left.
	Stop(ctx context.Context, immediate bool) error
	// Promote makes PostgreSQL writable. It may return ErrIneligible or ErrEpochRefused.
	Promote(ctx context.Context, e fsm.Epoch) error
	// RefuseEpoch ensures that this instance never promotes under the epoch.
	RefuseEpoch(ctx context.Context, e fsm.Epoch) error
	// Adopt supervises a server that the sentinel did not start. While fencing is suspended, a primary needs no
	// deadline, and is reported under e.
	Adopt(ctx context.Context, e fsm.Epoch) error
	// SuspendFencing leaves the server alone, whatever it does, until ResumeFencing.
	SuspendFencing(ctx context.Context) error
	// ResumeFencing lets a primary continue under the deadline. If e is zero, a writable server is stopped at once.
	ResumeFencing(ctx context.Context, e fsm.Epoch, until lease.Stamp) error
	// Replace starts a sentinel in place of one that has exited. It does not touch the server.
	Replace(ctx context.Context) error
	// KillAndReplace kills every process of PostgreSQL without the sentinel's help, and starts another sentinel.
	KillAndReplace(ctx context.Context) error
}

// Hooks runs the operator's commands.
type Hooks interface {
	// PrePromote runs before a promotion. If it returns an error, the lease is released.
	PrePromote(ctx context.Context, t Topology, e fsm.Epoch) error
	// BeforeStop runs before a clean shutdown of a server with the given role. The shutdown waits for it.
	BeforeStop(ctx context.Context, t Topology, role fsm.ServerRole)
	// Notify queues a callback such as OnStart. It never blocks.
	Notify(t Topology, callback string, role fsm.ServerRole, e fsm.Epoch)
	// Drain waits for the queued callbacks. Notify must not be called afterwards.
	Drain(ctx context.Context)
}
