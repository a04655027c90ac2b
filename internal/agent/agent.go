package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent/health"
	"matriarch/internal/agent/nodeprogress"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// ErrRemoved is returned by Run when the node was removed from the cluster permanently.
var ErrRemoved = message.Errorf("this node was removed from the cluster permanently, and its data directory is " +
	"unchanged;" +
	"\nHINT: to join again, move its state directory and configuration file away, and use a new join token")

// Config holds the dependencies of an Agent.
type Config struct {
	Self     fsm.NodeID
	Control  Control
	Sentinel Sentinel
	Peers    Peers
	Hooks    Hooks
	Clock    lease.Clock
	Log      *slog.Logger

	// The operations on PostgreSQL.
	Observer     Observer
	Recorder     Recorder
	Configurator Configurator
	Rebuilder    Rebuilder
	Converter    Converter
	Replayer     Replayer
	Promoter     Promoter
	Slots        SlotManager
	Shutdown     ShutdownReader
	// Advertised has the addresses in this node's configuration file, which the cluster state may not have yet.
	Advertised fsm.Node
	// TerminateWALSenders terminates every walsender, because a fast shutdown waits for the walsenders.
	TerminateWALSenders func(context.Context) error
	// TerminateConsumers terminates the walsenders that Observation.ConsumerPIDs lists.
	TerminateConsumers func(ctx context.Context, pids []int) error
	// RepairRoles restores the login of Matriarch's superuser roles. The server must be stopped. The repair writes WAL
	// that no other server has.
	RepairRoles func(context.Context) error
	// Probe and CheckDisks are the fields of health.Checker with these names.
	Probe      func(ctx context.Context, flushesWAL bool, onConnect func()) fsm.HealthCheck
	CheckDisks func(writes bool) []fsm.Disk
	// ProbeAsClient uses one database of a primary as an application would. If it is nil, no client probe runs.
	ProbeAsClient health.ClientProbeFunc
	// ReadFaultSigns is the field of health.ClientProber with this name.
	ReadFaultSigns func(context.Context) string
	// AwaitReadersLeft waits until the proxies have moved their sessions away from this standby. It may be nil.
	AwaitReadersLeft func(context.Context)

	// The remaining fields are optional. None of the functions may block.
	Jobs        *jobwatch.Tracker
	AfterReload bool // The agent was restarted to read its configuration again.
	// OnDecision is called when a decision comes from a different rule than the previous decision.
	OnDecision func(decide.Plan)
	// OnRound is called in every iteration of the agent's main loop. That is at least every two seconds, unless the
	// loop hangs.
	OnRound func()
	// SetLead receives how long before each full second an idle agent observes its server. It may be nil.
	SetLead func(time.Duration)
	// ReadActivity returns the signs that a slow health check makes progress. The agent adds the WAL position.
	ReadActivity func() fsm.ServerActivity
	// IsAwaitingClients reports whether a postmaster is idle, and would accept a connection at once.
	IsAwaitingClients func(postmaster int) bool
	// ListConditions returns the conditions of the node's certificates, hooks and logs.
	ListConditions func() fsm.Conditions
	// CitusVersions returns the versions of Citus that were last read from the given postmaster, without waiting. It
	// also gets the rest of the node's report, and the node's group.
	CitusVersions func(postmaster int, r fsm.Report, g fsm.Group) fsm.CitusVersions
	// IsSuperseded reports whether the cluster was recovered without this node, so that the node's Raft state is
	// obsolete.
	IsSuperseded func() bool
	// RecoveryProgress returns the replay position and the end of the local WAL while PostgreSQL accepts no
	// connections. A position is 0 if it is unknown.
	RecoveryProgress func() (replayed, end fsm.LSN)
}

// Agent manages the PostgreSQL server of one node. Its main loop observes the server, chooses an action and runs the
// action.
type Agent struct {
	*env
	cfg      Config
	requests chan func(context.Context) // functions that other goroutines ask the main loop to run

	// These parts have a goroutine of their own.
	renewer  *leaseRenewer
	failsafe *failsafeKeeper
	reads    *readLeaseKeeper
	health   *health.Checker
	clients  *health.ClientProber

	// These parts carry out actions.
	starter     *starter
	stopper     *stopper
	rebuilder   *rebuilder
	recruiter   *recruiter
	promoter    *promoter
	releaser    *releaser
	overrides   *syncOverrideTracker
	maintenance *maintenanceSwitch

	readGrants readLeaseGrantor

	// Only the main loop uses the remaining fields.
	jobs      jobRunner
	observed  Observation // the latest observation
	senders   senderTracker
	commits   commitTracker
	outages   outageTracker
	reconnect reconnectTracker
	trial     trialTracker
	route     routeTracker
	progress  nodeprogress.ReportTracker
	callbacks callbackTracker
	upgrade   upgradeStallTracker
}

// New returns an agent that is idle until Run is called.
func New(cfg Config) *Agent {
	e := &env{
		self: cfg.Self, log: cfg.Log, clock: cfg.Clock,
		wakeLoop: poll.NewSignal(), reportChanged: poll.NewSignal(),
		control:  &controlPlane{Control: cfg.Control, self: cfg.Self, entryApplied: poll.NewSignal()},
		sentinel: &sentinelMonitor{Sentinel: cfg.Sentinel, pingDue: poll.NewSignal()},
		store:    localStore{cfg.Observer, cfg.Recorder},
		pledge:   newPledgeGuard(),
	}
	stop := &stopper{
		env: e, pg: cfg.Shutdown, terminateWALSenders: cfg.TerminateWALSenders, repair: cfg.RepairRoles,
		terminateConsumers: cfg.TerminateConsumers, hooks: cfg.Hooks, converter: cfg.Converter,
	}
	e.advertised = cfg.Advertised
	urgentReport := poll.NewSignal()
	reads := &readLeaseKeeper{
		env: e, peers: cfg.Peers, stop: stop.stop, urgentReport: urgentReport, wake: poll.NewSignal(),
	}
	checker := &health.Checker{
		Probe: cfg.Probe, CheckDisks: cfg.CheckDisks, ServerStatus: stop.statusUnlessStopping, Log: cfg.Log,
		IsFrozen: cfg.Sentinel.IsPostmasterFrozen, State: cfg.Control.State, CommitsMayHang: e.commitsMayHang.Load,
		OnChange: func() { e.wakeLoop.Notify(); e.reportChanged.Notify() },
		ReadActivity: func() (activity fsm.ServerActivity) {
			if cfg.ReadActivity != nil {
				activity = cfg.ReadActivity()
			}
			if snap := e.snapshot.Load(); snap != nil {
				activity.Flushed = snap.Observed.Flushed.LSN
			}
			return activity
		},
	}
	renewer := &leaseRenewer{
		env: e, health: checker, reads: reads, stateChanged: poll.NewSignal(), urgentReport: urgentReport,
	}
	renewer.clients = health.NewClientProber(
		cfg.ProbeAsClient, e.commitsMayHang.Load, renewer.urgentReport.Notify, cfg.Log)
	renewer.clients.ReadFaultSigns = cfg.ReadFaultSigns
	renewer.clients.OnFaultSign = checker.RequestProbe
	checker.SeemsReady = func(postmaster int) bool {
		return cfg.IsAwaitingClients != nil && renewer.clients.Result().Failure.IsZero() &&
			cfg.IsAwaitingClients(postmaster)
	}
	overrides := &syncOverrideTracker{env: e, pg: cfg.Configurator}
	release := &releaser{env: e, pg: cfg.Shutdown, replayer: cfg.Replayer, overrides: overrides}
	return &Agent{
		env: e, cfg: cfg, requests: make(chan func(context.Context)),
		renewer: renewer, health: checker, clients: renewer.clients, reads: reads,
		readGrants: readLeaseGrantor{createdAt: time.Now()},
		stopper:    stop, overrides: overrides, releaser: release,
		failsafe:    &failsafeKeeper{env: e, peers: cfg.Peers},
		starter:     &starter{env: e, pg: cfg.Configurator, shutdown: cfg.Shutdown},
		rebuilder:   &rebuilder{env: e, pg: cfg.Rebuilder, peers: cfg.Peers, stopper: stop},
		recruiter:   &recruiter{e, cfg.Observer, cfg.Configurator, cfg.Replayer, cfg.Slots, checker},
		maintenance: &maintenanceSwitch{e, cfg.Configurator},
		promoter: &promoter{
			env: e, pg: cfg.Promoter, configurator: cfg.Configurator, slots: cfg.Slots, hooks: cfg.Hooks,
			releaser: release,
		},
		jobs:      jobRunner{env: e, done: make(chan error, 1)},
		callbacks: callbackTracker{afterReload: cfg.AfterReload},
	}
}

// Run manages the node until ctx ends or the node is removed from the cluster. PostgreSQL keeps running afterwards,
// because its parent process is the sentinel.
func (a *Agent) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	if e, until, ok := a.sentinel.RememberedDeadline(); ok {
		a.lease.restore(a.sentinel.Instance(), e, until)
	}
	a.control.presence.update(nil)
	a.pledge.syncWithStore(a.clock, a.store)
	a.awaitSentinel(ctx)
	a.reads.adoptServer()
	wg.Go(func() {
		a.renewer.run(ctx)
		a.renewer.renewBeforeExit(context.WithoutCancel(ctx))
	})
	wg.Go(func() { a.sentinel.run(ctx, a.wakeLoop) })
	wg.Go(func() { a.failsafe.run(ctx) })
	wg.Go(func() { a.reads.run(ctx) })
	wg.Go(func() { a.health.Run(ctx) })
	if a.cfg.ProbeAsClient != nil {
		wg.Go(func() { a.clients.Run(ctx) })
	}
	slots := &slotKeeper{env: a.env, pg: a.cfg.Slots, jobs: a.cfg.Jobs}
	wg.Go(func() { slots.run(ctx) })
	err := a.loop(ctx)
	cancel()
	if a.jobs.current != nil {
		<-a.jobs.done //nolint:errcheck // The job was cancelled.
	}
	wg.Wait()
	return err
}

// awaitSentinel waits for the sentinel's first answer, because until then the agent cannot know whether PostgreSQL is
// running. It stops waiting if the sentinel has exited, or if the node has no unexpired lease from before the agent's
// restart.
func (a *Agent) awaitSentinel(ctx context.Context) {
	e, _, _ := a.sentinel.RememberedDeadline()
	for ctx.Err() == nil {
		err := a.sentinel.refresh(ctx)
		if err == nil || errors.Is(err, ErrSentinelGone) || a.lease.timeLeft(a.sentinel.Instance(), e, a.clock()) <= 0 {
			return
		}
	}
}

// releaseTimeout is how long after its last contact with a Raft leader a stopping node tries to release its lease.
const releaseTimeout = 5 * time.Second

// Stop shuts PostgreSQL down and releases the lease. The shutdown becomes immediate if the fast shutdown fails. Run
// must have returned.
func (a *Agent) Stop(ctx context.Context) error {
	if err := a.sentinel.refresh(ctx); err != nil {
		return fmt.Errorf("could not get the status of the sentinel (PostgreSQL's supervisor process): %w", err)
	}
	if a.sentinel.status().Postmaster != 0 {
		err := a.shutDown(ctx)
		if err != nil {
			err = a.stopper.stopImmediately(ctx)
		}
		if err != nil {
			return err
		}
	}
	s := a.control.State()
	g := a.control.group(s)
	a.notifyHooks(s, serverState{}, g.Epoch)
	defer a.cfg.Hooks.Drain(ctx) // The release must not wait for the hooks.
	if !g.HasHolder() || g.Lease.Holder != a.self {
		return nil
	}
	releaseCtx, cancel := context.WithTimeout(ctx, releaseTimeout-max(0, a.control.SinceLeaderContact()))
	defer cancel()
	return a.releaser.release(releaseCtx, g.ID, g.Lease.Epoch, fsm.ReasonNodeStopping.With())
}

// shutDown shuts PostgreSQL down because the node stops. A primary that a synchronous standby can replace gets only the
// time of a planned restart, because the failover waits for its last process. A walsender or the Citus maintenance
// daemon that waits for an unreachable host would otherwise delay the failover until the lease expires.
func (a *Agent) shutDown(ctx context.Context) error {
	g := a.control.group(a.control.State())
	if a.isSuspended.Load() {
		if err := a.sentinel.ResumeServerForShutdown(); err != nil {
			return err
		}
	}
	if a.sentinel.status().Primary && g.Sync.Target().K > 0 && !g.IsPaused() {
		return a.stopper.stepDown(ctx, walSenders{consumers: a.observed.ConsumerPIDs}, decide.RestartCheckpointLimit)
	}
	if a.sentinel.status().Primary { // The sentinel would end a shutdown checkpoint that outlasts the lease.
		var renewals sync.WaitGroup
		defer renewals.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		renewals.Go(func() { a.sentinel.run(ctx, a.wakeLoop) })
		renewals.Go(func() { a.renewer.run(ctx) })
	}
	return a.stopper.stopAfterHook(ctx)
}

// IsSuspended reports whether the node's primary is suspended, because its read lease has ended.
func (a *Agent) IsSuspended() bool { return a.isSuspended.Load() }

// StateChanged must be called for every applied Raft entry. It never blocks. It wakes the agent's main loop only if the
// entry can change a decision.
func (a *Agent) StateChanged(prev, next *fsm.State) {
	a.control.entryApplied.Notify()
	if fsm.StateChanged(prev, next) {
		a.wakeLoop.Notify()
		a.renewer.stateChanged.Notify()
		a.reads.wake.Notify()
		a.changes.Notify()
		a.RequestProbes("")
	}
}

// RequestProbes makes the agent test soon whether clients can log in, also to the given database. It never blocks.
func (a *Agent) RequestProbes(database string) {
	a.health.RequestProbe()
	a.clients.RequestProbes(database)
}

// RequestReport makes the agent observe its server, and send the report without waiting for the next keepalive. It
// never blocks.
func (a *Agent) RequestReport() {
	a.isReportAwaited.Store(true)
	a.wakeLoop.Notify()
}

// MarkRemoved notifies the agent that its node was removed from the cluster. The agent cannot rely on the replicated
// state for this, because a removed node may receive no further Raft entries.
func (a *Agent) MarkRemoved() {
	a.renewer.isRemoved.Store(true)
	a.wakeLoop.Notify()
}

// Snapshot returns the latest decision, or nil before the first one.
func (a *Agent) Snapshot() *Snapshot { return a.snapshot.Load() }
