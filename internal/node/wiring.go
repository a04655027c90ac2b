package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/agent/hooks"
	"matriarch/internal/agent/pgadapter"
	"matriarch/internal/agent/shardguard"
	"matriarch/internal/api/httpport"
	"matriarch/internal/api/metrics"
	"matriarch/internal/authz"
	"matriarch/internal/backup/backupjob"
	"matriarch/internal/citusops/citusjob"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/leader"
	"matriarch/internal/leader/probe"
	"matriarch/internal/local/env"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/losthost"
	"matriarch/internal/majorupgrade"
	"matriarch/internal/node/handlers"
	"matriarch/internal/node/membership"
	"matriarch/internal/node/migration"
	"matriarch/internal/node/process"
	"matriarch/internal/ops/admin"
	"matriarch/internal/proxy/routing"
	"matriarch/internal/security/admission"
	"matriarch/internal/security/certificates"
	"matriarch/internal/site"
	"matriarch/internal/switchover"
	"matriarch/internal/takeover"
	"matriarch/internal/util/blockdev"
	"matriarch/internal/util/dnscache"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/version"
	"matriarch/pgmanager"
	"matriarch/pgmanager/fence"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// newNode creates all components of the daemon. The argument pendingRestart lists the changes in the configuration file
// that take effect only after a restart. newNode changes nothing outside the node's own directories, and starts no
// process but the sentinel. The argument httpSocket is nil except after a reload.
func newNode(
	ctx context.Context, cfg config.Config, file string, pendingRestart []error, httpSocket net.Listener,
	log *slog.Logger,
) (n *node, err error) {
	n = &node{Env: &env.Env{Config: cfg, Dir: statedir.Dir(cfg.StateDir), Log: log}, systemd: process.NewNotifier(log)}
	n.Env.Management = env.NewManagement()
	n.httpSocket = httpSocket
	n.member = membership.New(n.Env)
	n.leaderGate = takeover.NewLeaderGate()
	defer func() {
		if err != nil {
			err = errors.Join(err, n.close())
		}
	}()
	n.Env.Self, err = n.Env.Dir.Load()
	if err != nil {
		return n, err
	}
	n.Env.TLS, err = n.Env.Dir.TLS()
	if err != nil {
		return n, err
	}
	n.site, err = site.Open(n.Env)
	if err != nil {
		return n, err
	}
	n.member.Follow = n.site.FollowIncarnation
	n.names = dnscache.New()
	n.Env.Dialer = &transport.Dialer{
		Network:  transport.TCP{Source: transport.SourceOf(cfg.Listen), Names: n.names},
		Identity: n.Env.TLS, OnNewerIncarnation: n.member.OnNewerIncarnation,
	}
	n.Env.Client = transport.NewClient(n.Env.Dialer)
	// A copy of another host must neither vote nor acknowledge commits, so this check runs before Raft and PostgreSQL
	// start.
	if err := n.member.CheckNotDuplicate(ctx, n.Env.KnownPeers()[n.Env.Self.NodeID]); err != nil {
		return n, err
	}
	if err := n.member.LoadSuperseded(); err != nil {
		return n, err
	}
	n.metrics = metrics.New(fsm.ShortenClusterID(n.Env.Self.ClusterID), n.Env.Self.Name, version.Number)
	n.events, n.startedAt = metrics.Events{Log: log, Metrics: n.metrics}, time.Now()
	base := handlers.BaseNode{Env: n.Env, Member: n.member, ConfigFile: file}
	if cfg.Node.Arbiter {
		return n, n.wireArbiter(ctx, base)
	}
	return n, n.wireDatabaseNode(ctx, base, pendingRestart)
}

// wireDatabaseNode creates the components of a node with PostgreSQL. Each step uses the earlier ones:
//
//  1. The manager of PostgreSQL, and the jobs that need nothing else.
//  2. The ports, and with them the RPC router and Raft.
//  3. The certificates and the proxy, and the first Raft entry of a new cluster.
//  4. The Citus pool, the backups and the major upgrade, which the agent calls.
//  5. The sentinel and the agent.
//  6. The Raft leader's duties, and the RPC handlers. No call is served before run.
func (n *node) wireDatabaseNode(ctx context.Context, base handlers.BaseNode, pendingRestart []error) error {
	e := n.Env
	pgcfg, err := serverconfig.Load(e.Config, e.Dir)
	if err != nil {
		return err
	}
	for _, w := range pendingRestart {
		e.Log.Warn("a change in the configuration file is not applied yet", "reason", w)
		pgcfg.Conditions.Add(fsm.ConfigOutdated.With(w))
	}
	pgcfg.IsValueVisible = authz.IsParameterVisible
	pgcfg.WALClient, err = serverconfig.WALClientCommand(pgcfg)
	if err != nil {
		return err
	}
	if err := n.openManager(pgcfg); err != nil {
		return err
	}
	n.takeover, err = takeover.OpenJob(e, n.pg)
	if err != nil {
		return err
	}
	n.admin = &handlers.DatabaseNode{BaseNode: base, PG: n.pg}
	n.disconnector = citusjob.NewDisconnector(e, n.pg)
	n.hosts = &losthost.Watcher{
		Self: e.Self.NodeID, State: e.State, Dial: e.Dialer.Network.Dial, Log: e.Log,
		Disconnect: n.pg.Server.Disconnect, Changes: &e.Changes, Watch: e.Dialer.Watch, OnChange: n.updateRoutes,
	}
	n.logRotator = &logs.Rotator{
		StateDir: e.Config.StateDir, ServerLog: pgcfg.ServerLogFile, Server: n.pg.Host.Account, Log: e.Log,
	}
	n.versions = citusjob.NewMonitor(e, n.pg)
	if err := n.openPorts(ctx, n.admin, n.pg.Host.TLSFilePaths().Server); err != nil {
		return err
	}
	n.credentials = certificates.NewManager(e, n.pg, n.member.Refresh)
	n.registerExpiryMetrics(certificates.Uses(pgcfg.TLS))
	if err := n.credentials.Keeper.Ensure(ctx); err != nil {
		return err
	}
	n.proxy, err = routing.Open(ctx, e, n.pg, n.hosts.IsLost)
	if err != nil {
		return err
	}
	if err := n.bootstrapIfPending(); err != nil {
		return err
	}
	if pgcfg.Citus {
		n.citus = citusjob.NewPool(e, n.pg)
	}
	n.backups = backupjob.New(e, n.pg, n.citus)
	n.upgrade = majorupgrade.NewJob(e, n.pg, n.citus, n.backups)
	if err := n.wireAgent(ctx); err != nil {
		return err
	}
	n.backups.RequestReport = n.agent.RequestReport
	n.wireServices()
	return nil
}

// wireServices creates the component that performs the Raft leader's duties, and registers the RPC handlers that need
// the agent.
func (n *node) wireServices() {
	e := n.Env
	planner := switchover.Planner{Env: e, Citus: n.citus, ListSlots: n.postgres.Slots.ListSlots}
	n.leader = leader.New(leader.Config{
		Recruiter: peers{Sender: e.Router}, Citus: n.citus, Planner: planner, WaitOpen: planner.WaitOpen, Log: e.Log,
		CopyWAL:          peers{Sender: e.Router}.CopyWAL,
		DescribeSessions: planner.DescribeSessions,
		OnDecision:       n.onGroupDecision,
	})
	a := n.admin
	a.Postgres = n.postgres
	a.Sentinel = n.sentinel
	a.Agent = n.agent
	a.Leader = n.leader
	a.Backups = n.backups
	a.Shards = n.shards
	a.Proxy = n.proxy
	a.Citus = &citusjob.Admin{Env: e, Citus: n.citus, Keeper: n.credentials.Keeper}
	n.join = (&admission.Admitter{
		Env: e, Credentials: n.credentials, Shards: n.shards, Citus: n.citus, Postgres: n.pg.Host.Account,
	}).NewServer()

	n.site.Standby = &site.Standby{
		PG: n.pg, OpenTool: n.backups.OpenTool,
		AppliedConf: n.postgres.Configurator.AppliedConf, SummarizeWAL: n.postgres.Observer.SummarizeWAL,
	}
	a.HandleCalls()
	a.Citus.HandleCalls()
	n.versions.HandleCalls()
	n.upgrade.HandleCalls()
	n.takeover.Port, n.takeover.Sentinel = n.http, n.sentinel
	n.takeover.HandleCalls()
	n.member.HandleCalls()
	n.site.HandleCalls()
	n.http.HandleCalls()
	routing.HandleCalls(e, n.pg, n.proxy, n.agent.Fault, n.agent.IsSuspended, n.agent.RequestProbes)
	switchover.HandleCalls(e.Router, n.pg, n.postgres.Slots.RequestCopies)
	admin.DrainClients.Handle(e.Router, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		n.newHandover().DrainClients(ctx)
		return none, nil
	})
	leader.WouldSwitch.Handle(e.Router, planner.DryRun)
	leader.Probe.Handle(e.Router, (&probe.Prober{State: e.State, Listen: e.Config.Listen, PG: n.pg}).Probe)
	leader.Recruit.Handle(e.Router, n.answerRecruit)
	leader.CopyWAL.Handle(e.Router, n.answerCopyWAL)
	pgadapter.ReadWAL.Handle(e.Router, n.pg.WAL.ReadChunk)
	switchover.WaitOpen.Handle(e.Router, rpc.NoAnswer(n.agent.WaitOpen))
	agent.Pledge.HandleFrom(e.Router, n.answerPledge)
	agent.RenewReadLease.Handle(e.Router, rpc.NoAnswer(n.agent.GrantReadLease))
	admission.DigestWAL.Handle(e.Router, n.pg.WAL.DigestUpTo)
	agent.SummarizeWAL.Handle(e.Router, rpc.NoRequest(n.postgres.Observer.SummarizeWAL))
}

// wireArbiter creates the components of a node that only votes in Raft. Such a node has no PostgreSQL, no proxy and
// none of the cluster's secrets.
func (n *node) wireArbiter(ctx context.Context, base handlers.BaseNode) error {
	e := n.Env
	if err := certificates.CheckNoSecrets(e.Dir); err != nil {
		return err
	}
	n.arbiter = &agent.Arbiter{
		Self: e.Self.NodeID, Report: agent.ArbiterReport, Log: e.Log, OnRound: n.systemd.ResetWatchdog,
	}
	local := &handlers.Arbiter{BaseNode: base, Agent: n.arbiter}
	if err := n.openPorts(ctx, local, pgformat.KeyPair{}); err != nil {
		return err
	}
	n.arbiter.Control = control{e.Consensus, e, n.site}
	n.credentials = certificates.NewArbiterManager(e)
	n.registerExpiryMetrics(certificates.Uses(false))
	n.join = (&admission.Admitter{Env: e}).NewServer()
	local.HandleCalls()
	n.member.HandleCalls()
	n.site.HandleCalls()
	n.http.HandleCalls()
	takeover.ListStoreReaders.Handle(e.Router, rpc.NoRequest(takeover.FindStoreReaders))
	e.Router.RefuseUnhandled()
	return nil
}

// registerExpiryMetrics adds a metric for the expiry time of each certificate. The argument uses names the certificates
// by their purpose.
func (n *node) registerExpiryMetrics(uses []string) {
	for _, use := range uses {
		n.metrics.RegisterCertificate(use, func() time.Time { return n.credentials.Keeper.Expires(use) })
	}
}

// openManager creates the manager of this node's PostgreSQL, resumes interrupted work, and checks the data directory.
func (n *node) openManager(cfg host.Config) (err error) {
	n.pg, err = pgmanager.New(cfg, n.Env.Log)
	if err != nil {
		return err
	}
	staged, err := n.Env.Dir.StagedSecret(statedir.Superuser)
	if err != nil {
		return err
	}
	if staged != "" { // A change of the passwords was interrupted.
		n.pg.Sessions.StagePasswords(staged)
	}
	if _, err := n.pg.Data.ResumeSwap(); err != nil { // The agent will start another clone.
		n.Env.Log.Error("could not finish installing the data directory of an interrupted clone", "error", err)
	}
	return n.pg.Host.CheckDataDirIfPresent()
}

// openPorts opens the HTTP port and the peer port. It tries both, so that one error names every port that is in use.
// It then refuses to continue beside a node of an old release.
func (n *node) openPorts(ctx context.Context, local admin.Node, cert pgformat.KeyPair) (err error) {
	var interimRole func() (takeover.Role, bool)
	if n.takeover != nil {
		interimRole = n.takeover.InterimRole
	}
	n.http, err = httpport.New(n.Env, local, n.metrics, cert, interimRole)
	if err == nil && (n.takeover == nil || n.takeover.OwnsPort()) {
		n.http.Resume(n.httpSocket)
		err = n.http.Bind()
	}
	if err = errors.Join(err, n.openPeerPort()); err != nil {
		return err
	}
	return migration.New(n.Env).CheckPeers(ctx)
}

// openPeerPort opens the port for connections between nodes, and starts this node's Raft instance.
func (n *node) openPeerPort() (err error) {
	e := n.Env
	guard := &authz.Guard{Env: e}
	e.Mux, err = transport.Listen(e.Dialer.Network, e.Config.Listen, transport.ServerConfig{
		Identity: e.TLS, Log: e.Log, Allow: guard.AuthorizeConnection,
		Tokens:             func() []string { return admission.TokenHashes(e) },
		OnNewerIncarnation: n.member.OnNewerIncarnation, ClusterSize: e.ClusterSize,
	})
	if err != nil {
		return config.ListenError(err, "listen", e.Config.Listen)
	}
	n.rpc = transport.NewRPCServer(e.Log)
	n.rpc.Guard(guard.AuthorizeCall)
	e.Router = rpc.NewRouter(e.Self.NodeID, n.rpc, e.Client)
	n.users = guard.NewUserServer()
	var raftDisk blockdev.Device
	_ = osuser.WithOwnRights(func() error { raftDisk = blockdev.Find(e.Config.RaftDir); return nil })
	e.Consensus, err = consensus.Open(consensus.Config{
		ID: e.Self.NodeID, Name: e.Self.Name, Advertise: e.Config.Advertise, Dir: e.Config.RaftDir,
		Seeds: e.KnownPeers(), Contacts: e.Config.Peers,
		Mux: e.Mux, Dialer: e.Dialer, RPC: n.rpc, Client: e.Client, Clock: clock, Log: e.Log,
		OnChange: n.onStateChange, OnTick: n.metrics.ObserveTick, Lead: n.lead,
		WatermarkFile: e.Dir.WatermarkFile(), RecordJob: e.Jobs.Record, SiteFailover: n.site.FoundedBy(),
		CountDiskWrites: raftDisk.CountWrites, OnConfirm: n.onStateConfirmed,
	})
	e.IsRaftOpen.Store(err == nil)
	e.Mux.Recheck() // Until now, the removed nodes were unknown.
	return err
}

// bootstrapIfPending writes the first entry of the Raft log, if 'matriarch bootstrap' has prepared one.
func (n *node) bootstrapIfPending() error {
	first, pending, err := n.Env.Dir.LoadBootstrap()
	if err != nil || !pending {
		return err
	}
	if err := n.Env.Consensus.Bootstrap(first); err != nil && !errors.Is(err, consensus.ErrBootstrapped) {
		return err
	}
	return n.Env.Dir.DropBootstrap()
}

// wireAgent connects to the sentinel, or starts one, and creates the agent.
func (n *node) wireAgent(ctx context.Context) (err error) {
	e := n.Env
	_, reloaded := os.LookupEnv(reloadedVariable)
	_ = os.Unsetenv(reloadedVariable) // Neither PostgreSQL nor a later start may inherit the variable.
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("could not find the matriarch executable: %w", err)
	}
	cfg := e.Config.Sentinel
	n.sentinel, err = pgadapter.OpenSentinel(ctx, pgadapter.SentinelConfig{
		Spawn: fence.SpawnConfig{
			Executable: exe, Args: []string{"sentinel", "--socket", cfg.Socket}, Env: n.pg.Host.ToolEnvironment(),
			LogFile: filepath.Join(e.Config.StateDir, "sentinel.log"), Socket: cfg.Socket,
		},
		DataDir: n.pg.Host.DataDir, Account: n.pg.Host.Account,
		Watchdog: fence.WatchdogRequest{Mode: fence.WatchdogMode(cfg.Watchdog), Device: cfg.WatchdogDevice},
		TTL:      func() time.Duration { return e.State().Cluster.Settings.TTL },
	}, n.pg)
	if err != nil {
		return err
	}
	n.postgres = pgadapter.New(pgadapter.Config{
		Names: n.names,
		Self:  e.Self.NodeID, Instance: n.pg, Sentinel: n.sentinel, Archive: n.backups.Archiver, Log: e.Log,
		State: e.Consensus.State, LinkSecurity: e.LinkSecurity, OpenBackup: n.backups.OpenBackup, Jobs: &e.Jobs,
		Submit: e.Consensus.Submit,
	})
	pg := n.postgres
	n.shards = &shardguard.Guard{
		Self: e.Self.NodeID, State: e.State, Log: e.Log, Citus: n.citus, Postgres: pg.Observer,
	}
	hookRunner := hooks.New(ctx, e.Config.Hooks, e.ClusterName, n.pg.Host, e.Log)
	n.agent = agent.New(agent.Config{
		Self: e.Self.NodeID, Control: control{e.Consensus, e, n.site}, Sentinel: n.sentinel,
		Peers: peers{e.Router, n.pg.WAL, e.Config.Listen}, Clock: clock, Jobs: &e.Jobs,
		Advertised: statedir.Member(e.Config, e.Self.NodeID),
		Observer:   pg.Observer, Configurator: pg.Configurator, Replayer: pg.Replayer, Slots: pg.Slots,
		Recorder: n.pg.State, Shutdown: n.pg.Host, TerminateWALSenders: n.pg.Host.Postmaster.TerminateWALSenders,
		TerminateConsumers: n.pg.Host.Postmaster.TerminateWALSendersByPID,
		RepairRoles:        n.pg.Roles.Repair, Probe: n.pg.Monitor.Probe, CheckDisks: n.pg.Data.CheckDisks,
		ProbeAsClient: pg.Observer.ProbeAsClient, ReadActivity: n.pg.Monitor.ReadActivity,
		IsAwaitingClients: n.pg.Host.IsWaitingForEvents, ReadFaultSigns: n.pg.ClientProbe.ReadFaultSigns,
		Rebuilder: shardguard.Rebuilder{Rebuilder: pg.Rebuilder, Guard: n.shards},
		Promoter: &citusjob.AddressInvalidator{
			Promoter: pg.Promoter, Self: e.Self.NodeID, State: e.State, PG: n.pg,
		},
		AwaitReadersLeft: func(ctx context.Context) { switchover.AwaitReadersLeft(ctx, e, e.Self.NodeID) },

		IsSuperseded: func() bool { return n.member.Superseded() != nil },
		Hooks:        hookRunner, SetLead: poll.SetLead,
		Log: e.Log, OnDecision: n.onNodeDecision, OnRound: n.systemd.ResetWatchdog, AfterReload: reloaded,
		RecoveryProgress: n.pg.Monitor.RecoveryProgress, CitusVersions: n.versions.Versions, Converter: n.upgrade,
		ListConditions: func() fsm.Conditions {
			return slices.Concat(n.credentials.ListConditions(), hookRunner.ListFailures(),
				n.logRotator.ListConditions())
		},
	})
	return nil
}
