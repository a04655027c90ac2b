package agent

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Observation is the result of one query of PostgreSQL's state.
type Observation struct {
	PG         decide.Postgres // The durations of each walsender are not set yet.
	Conf       decide.Conf     // the effective configuration
	Version    int
	Conditions fsm.Conditions
	Slots      []decide.ObservedSlot
	At         time.Time // when the query returned; the agent sets it, and makes no query during most actions
	// IsReadOnly means that a primary has default_transaction_read_only on in every managed database.
	IsReadOnly bool
	// HasStarted means that the server has completed its start, even if the query has failed. It selects StateUnknown
	// instead of StateStarting in the report.
	HasStarted bool

	// ConsumerPIDs lists a primary's walsenders that serve no member, such as those of logical replication.
	ConsumerPIDs []int
	// SenderPIDs has the walsender of each member that is connected to a primary.
	SenderPIDs map[fsm.NodeID]int
	// IsReceiverHung means that a standby's walreceiver waits neither for WAL nor for a disk that works.
	IsReceiverHung bool
	// OldestWaitingCommit is an opaque ID of the oldest transaction that waits for a standby, or empty.
	OldestWaitingCommit string
	// FalseStandby is set once for each finding that a primary has counted a client that is no member as synchronous.
	FalseStandby *fsm.FalseStandby

	Flushed    fsm.WALPosition // how far the WAL is durable, without the epoch; zero if unknown
	Inserted   fsm.LSN         // the end of a primary's last WAL record, which may not be flushed yet
	Archived   fsm.Archived    // how much of a primary's WAL is archived
	ReceiveLSN fsm.LSN
	ApplyDelay string // a standby's recovery_min_apply_delay, or empty
	Replay     Replay
	Sessions   Sessions

	PendingRestart []string // the parameters whose change takes effect only after a restart
	IsPendingStale bool     // PendingRestart was computed before the last reload.
	LowersLimits   bool     // A restart would lower a limit such as max_connections.
	RaisesLimits   bool     // A restart would raise such a limit.
	SyncResets     uint64   // how often an ALTER SYSTEM SET synchronous_standby_names was undone; 0 if unknown

	SetAsidePaths []string // the old data directories and WAL that were kept instead of being deleted
}

// Sessions counts the sessions of a server's clients.
type Sessions struct {
	Open            int `json:"open"`
	Limit           int `json:"limit"` // max_connections without the reserved connections
	WaitingForLocks int `json:"waiting_for_locks"`
}

// Replay describes the progress of WAL replay on a standby.
type Replay struct {
	Paused bool      `json:"paused,omitempty"` // by pg_wal_replay_pause
	At     time.Time `json:"at,omitzero"`      // the commit time of the last replayed transaction
}

// WALEnd describes the end of the WAL on a standby's disk.
type WALEnd struct {
	Timeline      fsm.Timeline
	LSN           fsm.LSN // the end of the last complete record
	Extent        fsm.WALExtent
	Backlog       int64  // the bytes of WAL that are not replayed yet
	ReplayBlocker string // what blocks replay, for display; empty if nothing does

	// HostFault is the result of a new check of the host, which may be the first since the server's start.
	HostFault fsm.Condition
}

// observe gathers all facts that the agent needs to choose its next action.
func (a *Agent) observe(ctx context.Context) decide.View {
	s := a.control.State()
	g := a.control.group(s)
	v := decide.View{
		Self: a.self, State: s, Instance: a.sentinel.Instance(), Sentinel: a.sentinel.status(),
		LastFailure: a.jobs.lastError, Removed: a.renewer.isRemoved.Load(),
		ReconnectGeneration: a.reconnect.update(s, time.Now()), Revision: a.control.revision.update(s, a.self),
		Superseded: a.cfg.IsSuperseded != nil && a.cfg.IsSuperseded(), Backoff: max(time.Until(a.jobs.retryAt), 0),
		IsSuspended: a.isSuspended.Load(),
	}
	var err error
	v.Local, err = a.store.Local()
	if err != nil {
		a.log.Error("could not read this node's local state, will try again", "error", err)
		v.Backoff, v.LastFailure = max(v.Backoff, idleInterval), err.Error()
	} else {
		a.readGrants.load(v.Local.Promise)
	}
	if a.jobs.current != nil {
		v.Job = a.jobs.current.name
	}
	switch old := a.observed; {
	case v.Sentinel.Postmaster == 0 && !v.Local.Unmanaged:
		a.observed = Observation{SetAsidePaths: old.SetAsidePaths}
		a.observed.Conditions.Add(old.Conditions.Find(fsm.AsideLimitReached))
	case v.IsSuspended:
		a.observed.PG = decide.Postgres{UnreachableReason: "it is suspended, because " + decide.SuspensionCause}
		a.observed.HasStarted = true
	case v.Job == "":
		a.observeServer(ctx, s, v.Sentinel.Primary || g.Lease.Holder == a.self)
	case v.Job == fsm.StateConfirmingSync && time.Since(old.At) >= minConfirmWait/2:
		a.observeServer(ctx, s, true) // A long wait for the standbys ends when the facts call for another action.
	}
	v.RolesEnsuredEpoch = a.promoter.provisionedEpoch(s.Cluster.Settings.Databases)
	v.Shutdown = a.starter.shutdownBefore(v.Sentinel.Postmaster)
	v.PG, v.Conf = a.observed.PG, a.observed.Conf
	if mismatch := a.rebuilder.mismatchEpoch.Load(); mismatch != nil {
		v.WALMismatchEpoch = *mismatch
	}
	if failure := a.rebuilder.failedRelink.Load(); failure != nil {
		v.FailedRelinkEpoch = failure.epoch
	}
	v.RunsExpiredTrial = a.trial.needsRestart(v, a.observed)
	v.PG.Senders = a.senders.update(v, g, a.observed)
	isPrimary := v.Sentinel.Primary || v.Sentinel.InMaintenance
	a.commits.update(a.observed, g.Sync.Target(), isPrimary, a.health.MayDiskDelayCommits())
	missing := a.MissingMembers()
	for i, sender := range v.PG.Senders {
		_, v.PG.Senders[i].IsNodeMissing = missing[sender.Node]
	}

	epoch := g.Lease.Epoch
	if v.Sentinel.Primary {
		epoch = v.Sentinel.Epoch
	}
	a.overrides.noticeResets(a.observed.SyncResets, v.Sentinel)
	v.PG.SyncOverridden = v.PG.SyncOverridden || a.overrides.isPending(epoch)
	now := a.clock()
	v.StateIsFresh = a.lease.isConfirmed(v.Instance, epoch, s.Index)
	v.IsReplayingLog = !a.renewer.hasCaughtUp(s)
	v.LeaseLeft = a.lease.timeLeft(v.Instance, epoch, now)
	v.LeaseConfirmed = a.lease.isRenewedByLeader(v.Instance, epoch, s.Index)
	v.PledgeLeft = max(a.pledge.timeLeft(now), 0)
	mayBeInMaintenance := g.Maintenance != nil || v.Local.MaintenanceNumber > s.Index // The state may be stale.
	if v.Sentinel.InMaintenance && g.Lease.Holder == a.self && mayBeInMaintenance {
		v.LeaseLeft = g.Lease.TTL // A lease does not expire during maintenance.
	}
	return a.addRouteFacts(v)
}

// observeServer queries the running server, and stores the result in a.observed.
func (a *Agent) observeServer(ctx context.Context, s *fsm.State, leaseDependsOnIt bool) {
	timeout := standbyObserveTimeout
	if leaseDependsOnIt {
		timeout = observeTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	previous := a.observed
	a.observed = a.cfg.Observer.Observe(ctx, a.control.topology(s))
	a.observed.At = time.Now()
	a.overrides.noticeFalseStandby(a.control.group(s), a.observed.FalseStandby)
	a.commitsMayHang.Store(showsStall(previous, a.observed) || hasUnhealthySyncStandby(s, a.control.group(s)))
	if a.observed.PG.Reachable {
		a.starter.onServerReachable()
	} else if previous.PG.Reachable {
		a.sentinel.pingDue.Notify() // The sentinel sends no event while a child outlives the postmaster.
	}
}

// Fault returns the condition that makes the local server unhealthy, or the zero Condition. Unlike a Snapshot, it is
// current while the agent's main loop hangs on a disk.
func (a *Agent) Fault() fsm.Condition { return a.health.Fault() }
