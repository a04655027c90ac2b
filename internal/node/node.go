package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/citus"
	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/agent"
	"matriarch/internal/api"
	"matriarch/internal/archive"
	"matriarch/internal/authz"
	"matriarch/internal/certificates"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/leader"
	"matriarch/internal/limit"
	"matriarch/internal/obs"
	"matriarch/internal/peer"
	"matriarch/internal/postgres"
	"matriarch/internal/progress"
	"matriarch/internal/proxy"
	"matriarch/internal/ui"
	"matriarch/internal/version"
	"matriarch/pgmanager"
	"matriarch/pgmanager/fence"
	"matriarch/rpc"
	"matriarch/transport"
)

// node is the whole of one running matriarch. Parts are made in the order of their dependence and ended in reverse.
type node struct {
	cfg  config.Config
	file string // that cfg was read from
	dir  identity.Dir
	id   identity.Identity
	log  *slog.Logger

	tls       *transport.NodeTLS
	mux       *transport.Mux
	rpc       *transport.RPCServer
	router    *rpc.Router
	dialer    *transport.Dialer
	client    *transport.Client
	join      *transport.JoinServer
	users     *transport.RPCServer // hands users' calls on
	pg        *pgmanager.Manager
	consensus *consensus.Node
	sentinel  *postgres.Sentinel
	keeper    *keeper
	archive   *archive.Archiver
	postgres  *postgres.Postgres
	agent     *agent.Agent
	arbiter   *agent.Arbiter // on an arbiter, which has nothing of PostgreSQL
	leader    *leader.Leader
	citus     *citus.Pool // nil without Citus
	api       *api.Server
	https     *tls.Config // of the HTTP port
	page      *ui.Server  // nil: api.ui is off
	apiPort   net.Listener
	metrics   *obs.Metrics
	events    *obs.Events
	proxy     *proxy.Proxy // nil without one
	roles     *roles       // nil without a proxy

	certs *certificates.Keeper
	joins joins

	citusReads limit.Coalescer[admin.CitusAnswer]

	changed  chan struct{}                        // the nodes of the state moved: peers.json is written anew
	moved    chan struct{}                        // the state has news, for leaveDeposed
	onsets   atomic.Pointer[map[string]time.Time] // when troubles began
	opened   atomic.Bool                          // consensus is there: connections come in before it is
	backup   atomic.Pointer[progress.Figures]     // how far the backup or restore under way is, by its tool; nil: none is
	leaving  atomic.Bool                          // this run ends: no commit shall wait for this node any more
	service  service                              // systemd, if it is the parent
	leading  atomic.Pointer[consensus.Leadership] // while this node leads
	caughtUp atomic.Bool

	superseded    atomic.Pointer[fsm.Superseded] // nil unless a newer incarnation has replaced this node's cluster
	supersededSet chan struct{}                  // closed when superseded is set
}

// wire makes a node. waits is what of its file does not count yet. Nothing outside its own folders is changed, and nothing runs yet but the sentinel.
func wire(ctx context.Context, cfg config.Config, file string, waits []error, log *slog.Logger) (n *node, err error) {
	n = &node{cfg: cfg, file: file, dir: identity.Dir(cfg.StateDir), log: log, changed: make(chan struct{}, 1), moved: make(chan struct{}, 1), service: newService(log)}
	defer func() {
		if err != nil {
			err = errors.Join(err, n.close())
		}
	}()
	if n.id, err = n.dir.Load(); err != nil {
		return n, err
	}
	if err := n.checkNotDuplicateAtStart(ctx); err != nil {
		return n, err
	}
	n.supersededSet = make(chan struct{})
	if err := n.loadSuperseded(); err != nil {
		return n, err
	}
	n.metrics = obs.NewMetrics(obs.Scope(n.id.ClusterID), n.id.Name, version.Number)
	n.events = obs.NewEvents(log, n.metrics, 200)
	if cfg.Node.Arbiter {
		return n, n.wireArbiter()
	}
	pgcfg, err := postgres.ConfigOf(cfg, n.dir)
	if err != nil {
		return n, err
	}
	for _, w := range waits {
		log.Warn("the configuration is older than the file", "reason", w)
		pgcfg.Conditions.Add(fsm.ConfigOutdated.With(w))
	}
	pgcfg.IsValueVisible = authz.IsParameterVisible
	if pgcfg.LogClient, err = postgres.LogClient(pgcfg); err != nil {
		return n, err
	}
	if err := n.openManager(pgcfg); err != nil {
		return n, err
	}
	if err := errors.Join(n.openAPI(source{n}), n.network()); err != nil {
		return n, err
	}
	if err := n.certificates(ctx, pgcfg); err != nil {
		return n, err
	}
	if err := n.openProxy(); err != nil {
		return n, err
	}
	if err := n.controlPlane(); err != nil {
		return n, err
	}
	if err := n.openSentinel(ctx, pgcfg); err != nil {
		return n, err
	}
	n.openCitus(pgcfg)
	n.leader = leader.New(leader.Config{Recruiter: recruiter{n.router}, Citus: n.citus, Planner: planner{n}, WaitOpen: n.waitOpen, Log: log, Decided: n.groupDecided})
	n.services()
	return n, nil
}

// openManager creates the manager of this node's PostgreSQL, resumes interrupted work, and checks the data directory.
func (n *node) openManager(cfg pgmanager.Config) (err error) {
	if n.pg, err = pgmanager.New(cfg, n.log); err != nil {
		return err
	}
	staged, err := n.dir.StagedSecret(identity.Superuser)
	if err != nil {
		return err
	}
	if staged != "" { // A change of the passwords was interrupted.
		n.pg.StagePasswords(staged)
	}
	if _, err := n.pg.Resume(); err != nil { // The rules make another clone.
		n.log.Error("an interrupted clone", "error", err)
	}
	return n.pg.CheckData()
}

// network opens the peer port.
func (n *node) network() error {
	tls, err := n.dir.TLS()
	if err != nil {
		return err
	}
	n.tls = tls
	netw := transport.TCP{Source: transport.SourceOf(n.cfg.Listen)}
	n.mux, err = transport.Listen(netw, n.cfg.Listen, transport.ServerConfig{
		Identity: tls, Log: n.log, Allow: n.authorizeConnection, Tokens: n.joinTokens,
		OnNewerIncarnation: n.onNewerIncarnation, ClusterSize: n.clusterSize,
	})
	if err != nil {
		return config.ListenError(err, "listen", n.cfg.Listen)
	}
	n.dialer = &transport.Dialer{Network: netw, Identity: tls, OnNewerIncarnation: n.onNewerIncarnation}
	n.client = transport.NewClient(n.dialer)
	n.rpc = transport.NewRPCServer(n.log)
	n.rpc.Guard(n.authorizeCall)
	n.router = rpc.NewRouter(n.id.NodeID, n.rpc, n.client)
	n.users = n.newUserServer()
	if n.arbiter != nil {
		n.join = transport.NewJoinServer(n.log, n.redirectToLeader)
	} else {
		n.join = transport.NewJoinServer(n.log, n.admit)
		n.join.HandleOrigins(n.tellOrigin)
		n.join.HandleLogins(n.login)
	}
	n.consensus, err = consensus.Open(consensus.Config{
		ID: n.id.NodeID, Name: n.id.Name, Advertise: n.cfg.Advertise, Dir: n.cfg.RaftDir, Seeds: n.seeds(), Contacts: n.cfg.Peers,
		Mux: n.mux, Dialer: n.dialer, RPC: n.rpc, Client: n.client, Clock: clock, Log: n.log,
		OnChange: n.stateChanged, OnTick: n.metrics.Tick, Lead: n.lead, WatermarkFile: n.dir.WatermarkFile(),
	})
	n.opened.Store(err == nil)
	n.mux.Recheck() // Until now, the removed nodes were unknown.
	return err
}

// seeds are the last known addresses of the other nodes.
func (n *node) seeds() map[fsm.NodeID]string {
	out := map[fsm.NodeID]string{}
	peers, err := n.dir.Peers()
	if err != nil {
		n.log.Warn("could not read the last known peers", "error", err)
	}
	for _, p := range peers {
		out[p.ID] = p.Addr
	}
	return out
}

// controlPlane carries out a bootstrap that was asked for.
func (n *node) controlPlane() error {
	first, pending, err := n.dir.First()
	if err != nil || !pending {
		return err
	}
	if err := n.consensus.Bootstrap(first); err != nil && !errors.Is(err, consensus.ErrBootstrapped) {
		return err
	}
	return n.dir.DropFirst()
}

// openSentinel connects to the sentinel, or starts one, and makes the agent.
func (n *node) openSentinel(ctx context.Context, pgcfg pgmanager.Config) (err error) {
	_, reloaded := os.LookupEnv(begunAnew)
	_ = os.Unsetenv(begunAnew) // neither for PostgreSQL nor for the next time
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find our own program: %w", err)
	}
	spawn := fence.SpawnConfig{
		Executable: exe, Args: []string{"sentinel", "--socket", n.cfg.Sentinel.Socket},
		LogFile: filepath.Join(n.cfg.StateDir, "sentinel.log"), Socket: n.cfg.Sentinel.Socket,
	}
	n.sentinel, err = postgres.OpenSentinel(ctx, postgres.SentinelConfig{
		Spawn: spawn, DataDir: pgcfg.DataDir, Account: n.pg.Account(), Log: n.log,
		Watchdog: fence.WatchdogRequest{Mode: fence.WatchdogMode(n.cfg.Sentinel.Watchdog), Device: n.cfg.Sentinel.WatchdogDevice},
	}, n.pg)
	if err != nil {
		return err
	}
	n.keeper = &keeper{cfg: pgcfg, pg: n.pg, self: n.id.NodeID}
	n.archive = archive.New(archive.Config{Self: n.id.NodeID, Socket: postgres.LogSocket(pgcfg), State: n.consensus.State, Current: n.catchUp, Server: n.pg, Store: n.keeper.Store, Log: n.log})
	sources := postgres.Sources{Self: n.id.NodeID, State: n.consensus.State, Open: n.openBackup}
	n.postgres = postgres.NewPostgres(n.pg, pgcfg, n.sentinel, n.archive, sources, n.linkSecurity, n.log)
	n.agent = agent.New(agent.Config{
		Self: n.id.NodeID, Control: control{n.consensus}, Sentinel: n.sentinel, Peers: peers{n}, Clock: clock,
		Postgres:   &addressInvalidator{Postgres: shardGuard{n.postgres, n}, node: n},
		Superseded: func() bool { return n.superseded.Load() != nil },
		Hooks:      postgres.NewHooks(ctx, n.cfg.Hooks, obs.Scope(n.id.ClusterID), n.pg, n.log),
		Log:        n.log, Decided: n.nodeDecided, Alive: n.service.alive, Reloaded: reloaded,
		Recovery: n.pg.Recovery, Expiring: n.expiring,
	})
	return nil
}

// services registers what other nodes and the command line may call.
func (n *node) services() {
	r, s := n.router, source{n}
	peer.Recruit.Handle(r, n.agent.Recruit)
	peer.Checkpoint.Handle(r, rpc.NoRequest(n.writeOut))
	peer.WaitReplay.Handle(r, n.reach)
	peer.WaitOpen.Handle(r, rpc.NoAnswer(n.agent.WaitOpen))
	peer.Probe.Handle(r, n.probe)
	peer.SummarizeWAL.Handle(r, rpc.NoRequest(n.postgres.SummarizeWAL))
	peer.Pledge.HandleFrom(r, n.givePledge)
	peer.IssueCertificate.HandleFrom(r, n.issue)

	admin.RestartStandby.Handle(r, func(ctx context.Context, _ rpc.None) (rpc.None, error) {
		return rpc.None{}, n.agent.Restart(ctx)
	})
	admin.Reinit.Handle(r, rpc.NoAnswer(s.Reinit))
	admin.WouldSwitch.Handle(r, n.wouldSwitch)
	admin.UnloggedTables.Handle(r, rpc.NoRequest(s.UnloggedTables))
	admin.ValidateParameters.Handle(r, s.Judge)
	admin.LocalParameters.Handle(r, func(context.Context, rpc.None) (fsm.Parameters, error) {
		return postgres.OwnParameters(n.cfg.PostgreSQL), nil
	})
	admin.Keys.Handle(r, s.Keys)
	admin.Snapshot.Handle(r, func(ctx context.Context, _ rpc.None) (json.RawMessage, error) {
		state, err := n.consensus.Read(ctx)
		if err != nil {
			return nil, err
		}
		var b bytes.Buffer
		err = fsm.WriteSnapshot(&b, state)
		return b.Bytes(), err
	})
	n.handleBackupCalls(r)
	n.handleCitusCalls(r)
	n.commonServices(s)
}

// run serves until ctx ends, something breaks, or the node is removed.
func (n *node) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	n.serve(ctx, g)
	if n.arbiter != nil {
		return n.runArbiter(ctx, g)
	}
	g.Go(func() error { return n.keepOnsets(ctx) })
	g.Go(func() error { return n.leaveDeposed(ctx) })
	g.Go(func() error { return n.rebalanceAsked(ctx) })
	g.Go(func() error { return n.postgres.Tend(ctx) })
	g.Go(func() error { return n.archive.Run(ctx) })
	g.Go(func() error { return n.watchArchive(ctx) })
	g.Go(func() error { return n.makeBackups(ctx) })
	g.Go(func() error { return n.makeRestores(ctx) })
	if n.proxy != nil {
		g.Go(func() error { return n.roles.run(ctx) })
		g.Go(func() error { return n.proxy.Run(ctx) })
	}
	raftCtx, endRaft := context.WithCancel(context.WithoutCancel(ctx))
	g.Go(func() error {
		defer n.endServing()
		return n.consensus.Run(raftCtx)
	})
	g.Go(func() error {
		defer endRaft() // the agent goes first, so that its last words are still carried
		err := n.agent.Run(ctx)
		if s, ok := errors.AsType[signalled](context.Cause(ctx)); ok && s.Signal == syscall.SIGINT {
			err = errors.Join(ignoreCanceled(err), n.stopPostgres())
		}
		return err
	})
	g.Go(func() error {
		select {
		case <-ctx.Done():
			return nil
		case <-n.sentinel.Taken():
			return errors.New("another matriarch on this host has taken over the sentinel: this one ends")
		}
	})
	return ignoreCanceled(g.Wait())
}

// serve begins what every node does, with a PostgreSQL or without.
func (n *node) serve(ctx context.Context, g *errgroup.Group) {
	g.Go(func() error { return n.rpc.Serve(n.mux.Listener(transport.KindRPC)) })
	g.Go(func() error { return n.join.Serve(n.mux.Listener(transport.KindJoin)) })
	g.Go(func() error { return n.users.Serve(n.mux.Listener(transport.KindUser)) })
	g.Go(func() error { return n.api.Serve(n.apiPort) })
	g.Go(func() error { return n.keepPeers(ctx) })
	g.Go(func() error { return n.announceStart(ctx) })
	g.Go(func() error { return n.learnRemoval(ctx) })
	g.Go(func() error { return n.watchForDuplicate(ctx) })
	g.Go(func() error { return n.retireWhenSuperseded(ctx) })
	g.Go(func() error { return n.settle(ctx) })
	g.Go(func() error { return n.certs.Run(ctx) })
	if n.page != nil {
		g.Go(func() error { return n.page.Run(ctx) })
	}
}

// settle gives start-up's memory back once the node has found its place.
func (n *node) settle(ctx context.Context) error {
	t := time.NewTimer(settleAfter)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
		if _, err := fence.DropStartup(); err != nil {
			n.log.Debug("could not release start-up memory", "error", err)
		}
		debug.FreeOSMemory()
	}
	return nil
}

const settleAfter = 15 * time.Second

// stopPostgres stops PostgreSQL cleanly, gives the lease back and ends the sentinel.
func (n *node) stopPostgres() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopLimit)
	defer cancel()
	if err := n.agent.Stop(ctx, orderlyLimit); err != nil {
		n.log.Warn("could not shut down cleanly", "error", err)
	}
	return n.sentinel.Shutdown(ctx)
}

func ignoreCanceled(err error) error {
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// endServing lets the servers return.
func (n *node) endServing() {
	_ = n.api.Close()
	_ = n.join.Close()
	_ = n.users.Close()
	_ = n.rpc.Close()
	_ = n.mux.Close()
}

// close ends what wire began. PostgreSQL and the sentinel stay.
func (n *node) close() error {
	var errs []error
	if n.api != nil {
		errs = append(errs, n.api.Close(), ignoreClosed(n.apiPort.Close()))
	}
	if n.citus != nil {
		n.citus.Close()
	}
	if n.sentinel != nil {
		errs = append(errs, ignoreClosed(n.sentinel.Close()))
	}
	if n.consensus != nil {
		errs = append(errs, n.consensus.Close())
	}
	if n.client != nil {
		n.client.Close()
	}
	if n.mux != nil {
		errs = append(errs, n.mux.Close())
	}
	if n.pg != nil {
		n.pg.Close()
	}
	return errors.Join(errs...)
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
