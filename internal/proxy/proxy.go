package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"matriarch/fsm"
	"matriarch/internal/proxy/access"
	"matriarch/internal/util/dnscache"
	"matriarch/internal/util/poll"
)

// Kind is the role of the PostgreSQL servers to which a listener forwards clients.
type Kind string

// The kinds of listeners. The values appear in metric labels, so they must not change.
const (
	Primary Kind = "primary" // the primary; with Citus, the coordinator's
	Worker  Kind = "worker"  // the primary of any worker group
	Standby Kind = "standby" // any standby that may serve read-only queries
)

// describe returns the kind as a noun phrase for error messages, such as "a worker's primary".
func (k Kind) describe() string {
	switch k {
	case Primary:
		return "the primary"
	case Worker:
		return "a worker's primary"
	case Standby:
		return "a standby"
	}
	return string(k)
}

// Target is a PostgreSQL server to which the proxy may forward sessions.
type Target struct {
	Node fsm.NodeID
	Name string // the node's name, for logs and status output
	Addr string // host:port of PostgreSQL
	// Epoch is the epoch of a primary's lease. The target's sessions end when its node is listed with another epoch.
	// Epoch is zero for a standby, so that read-only sessions survive a failover.
	Epoch fsm.Epoch
	// Draining means that the server keeps its sessions but gets no new sessions. A server drains when it is about to
	// stop, lags too far behind, or has the tag noloadbalance.
	Draining bool
	// IsLastResort means that the server gets new sessions only if no other server accepts them. Its sessions leave
	// between two transactions once a better server is listed, unless they pass through.
	IsLastResort bool

	Group fsm.GroupID
	// Operation is the ID of the group's running switchover or restart. For the coordinator's readers, it is that of a
	// worker group. A major upgrade is an operation of all groups and their readers.
	Operation string
	// PromotedBy is the ID of the operation that has promoted the server, and is empty after a failover. For readers,
	// it is that of a major upgrade, if the server has all that any server had before it.
	PromotedBy string

	// The following fields are set only for a primary.
	IsOpening  bool // The server may still be read-only.
	IsLocal    bool // The server is on the proxy's own node.
	HasWorkers bool // The cluster has several groups.
	// MayBeReplaced means that this node could have missed a failover. The server then keeps only the sessions of
	// verifying gateways, which learn of a failover from the other nodes.
	MayBeReplaced bool
}

// Source supplies the proxy with the PostgreSQL servers that currently have each role.
type Source interface {
	// Targets lists the servers that currently have the role k, including draining servers.
	Targets(k Kind) []Target
	// Changed returns a channel that is closed the next time that the result of Targets may have changed.
	Changed() <-chan struct{}
	// Stopping reports whether the server t has been ordered to stop since Targets listed it. The proxy calls Stopping
	// before each attempt to attach a session. The call may block briefly.
	Stopping(ctx context.Context, t Target) bool
	// ToleratedSilence returns the cluster's setting of that name, or 0 if it is unknown.
	ToleratedSilence() time.Duration
	// UpgradeWaitLimit returns how long a new client may wait for the end of a major upgrade's pause, or 0 outside one.
	UpgradeWaitLimit() time.Duration
	// ClusterID identifies the node's cluster.
	ClusterID() string
	// AskAboutBackend returns session.NoAnswer if an agent fails to answer before ctx ends.
	AskAboutBackend(ctx context.Context, q BackendQuestion) BackendReply
	// FetchAccessPolicy asks the agent of the server that has the given Target.Addr.
	FetchAccessPolicy(ctx context.Context, address string) (access.Policy, error)
}

// Listener configures one listening port of the proxy. An optional field that is zero takes its default.
type Listener struct {
	Kind           Kind
	Addr           string        // host:port to listen on
	Setting        string        // the setting that supplied Addr, for error messages; default proxy.KIND
	MaxConns       int           // limit on concurrent connections, including waiting clients; default 1000
	MaxPerClient   int           // limit on concurrent connections from one IP address; default no limit
	WaitLimit      time.Duration // how long a client waits for an available server; default 10 s
	ConnectTimeout time.Duration // limit on one connection attempt and on the server's response; default 3 s
	StartupTimeout time.Duration // how long a client may take to send each startup packet; default 60 s
	ProxyProtocol  bool          // every connection must begin with a PROXY protocol version 2 header
	MovesSessions  bool          // see package session
	// CustomParameters lists custom parameters that move with a session even if no SQL names them.
	CustomParameters []string
}

// Config contains the listeners, dependencies and TCP options of a Proxy.
type Config struct {
	Listeners  []Listener
	Ports      []*os.File // the open port of each listener, which the caller closes; if nil, New opens them
	Source     Source
	MoveSource MoveSource
	Log        *slog.Logger
	// RequestProbe is called when a login or a statement has failed, or may fail unseen. Only a login names its
	// database. The function may be nil, and must not block.
	RequestProbe func(server fsm.NodeID, database string)
	// Dial connects to a server, and must return a *net.TCPConn. The default remembers the addresses of names.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// Proxy is a TCP proxy that forwards PostgreSQL clients to a server of the role that each listening port is configured
// for.
type Proxy struct {
	cfg       Config
	listeners []*listener
	names     *dnscache.Cache
	accepts   poll.Broadcast
	isRetired atomic.Bool
	beginStop context.CancelFunc
}

// New validates the configuration and opens the listening ports. Clients are not served until Run is called.
func New(cfg Config) (*Proxy, error) {
	names := dnscache.New()
	if cfg.Dial == nil {
		cfg.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
			return names.Dial(ctx, net.Dialer{}, address)
		}
	}
	if cfg.RequestProbe == nil {
		cfg.RequestProbe = func(fsm.NodeID, string) {}
	}
	p := &Proxy{cfg: cfg, names: names}
	var stopping context.Context
	stopping, p.beginStop = context.WithCancel(context.Background()) //nolint:forbidigo // only an event
	policies := &policyCache{source: cfg.Source, servers: map[string]*cachedPolicy{}}
	for i, c := range cfg.Listeners {
		listen := c.withDefaults().listen
		if cfg.Ports != nil {
			listen = func() (net.Listener, error) { return net.FileListener(cfg.Ports[i]) }
		}
		l, err := openListener(c.withDefaults(), cfg, listen)
		if err != nil {
			p.closeListeners()
			return nil, err
		}
		l.stopping = stopping
		l.policies = policies
		l.accepts = &p.accepts
		p.listeners = append(p.listeners, l)
	}
	return p, nil
}

func (c Listener) withDefaults() Listener {
	defaults := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	defaults(&c.WaitLimit, 10*time.Second)
	defaults(&c.ConnectTimeout, 3*time.Second)
	defaults(&c.StartupTimeout, time.Minute) // This is the default of PostgreSQL's authentication_timeout.
	if c.MaxConns == 0 {
		c.MaxConns = 1000
	}
	if c.Setting == "" {
		c.Setting = "proxy." + string(c.Kind)
	}
	return c
}

// openListener validates the configuration of one listener and opens its port.
func openListener(c Listener, cfg Config, listen func() (net.Listener, error)) (*listener, error) {
	switch {
	case c.Kind != Primary && c.Kind != Worker && c.Kind != Standby:
		return nil, fmt.Errorf("cannot open a proxy port: unknown kind %q; use %s, %s or %s",
			c.Kind, Primary, Worker,
			Standby)
	case c.MaxConns < 0 || c.MaxPerClient < 0 || c.WaitLimit < 0 || c.ConnectTimeout < 0 || c.StartupTimeout < 0:
		return nil, fmt.Errorf("cannot open the %s proxy port (%s): a connection limit or timeout is negative",
			c.Kind, c.Setting)
	}
	l, err := listen()
	if err != nil {
		return nil, err
	}
	return &listener{
		Listener: c, tcp: l.(*net.TCPListener), source: cfg.Source, dialer: cfg.Dial, requestProbe: cfg.RequestProbe,
		log: cfg.Log.With("listener", string(c.Kind)), balancer: newBalancer(),
		clients: newClientCounter(c.MaxPerClient), moveSource: cfg.MoveSource, holds: newHolds(c.CustomParameters),
		followTurns: rate.NewLimiter(rate.Every(followInterval), 1),
	}, nil
}

func (c Listener) listen() (net.Listener, error) {
	l, err := net.Listen("tcp", c.Addr)
	if err != nil {
		return nil, fmt.Errorf("could not open the %s proxy port: %w; set %s to another address, or stop the program "+
			"that uses the port", c.Kind, err, c.Setting)
	}
	return l, nil
}

// OpenPort opens the listener's port for Config.Ports of another process.
func (c Listener) OpenPort() (*os.File, error) {
	l, err := c.listen()
	if err != nil {
		return nil, err
	}
	defer l.Close()
	// TCPListener.File would make the socket blocking whenever a process inherits it, also for the other processes.
	raw, _ := l.(*net.TCPListener).SyscallConn()
	var fd int
	_ = raw.Control(func(original uintptr) { fd, err = unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 0) })
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), c.Addr), nil
}

// Drain makes gateways choose another node, and hands off or ends each session between two transactions. A session that
// passes through continues, because the proxy cannot see its transactions.
func (p *Proxy) Drain() { p.beginStop() }

// Retire closes the ports. Run returns when the last session has ended.
func (p *Proxy) Retire() {
	p.isRetired.Store(true)
	p.closeListeners()
}

func (p *Proxy) closeListeners() {
	for _, l := range p.listeners {
		_ = l.tcp.Close()
	}
}

// Run serves clients until ctx ends or a listening port fails permanently. When Run returns, all connections are
// closed.
func (p *Proxy) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p.refreshTargets(ctx)
	var wg sync.WaitGroup
	errs := make([]error, len(p.listeners))
	for i, l := range p.listeners {
		wg.Go(func() {
			if err := l.run(ctx); !p.isRetired.Load() {
				errs[i] = err
				cancel()
			}
		})
	}
	go func() { wg.Wait(); cancel() }()
	p.watchSource(ctx)
	p.closeListeners()
	wg.Wait()
	return errors.Join(errs...)
}

// watchSource updates the targets of all listeners whenever the Source reports a change, until ctx ends.
func (p *Proxy) watchSource(ctx context.Context) {
	for {
		changed := p.cfg.Source.Changed()
		p.refreshTargets(ctx) // Read the targets after calling Changed, so that no change is missed.
		select {
		case <-changed:
		case <-time.After(policyInterval):
		case <-ctx.Done():
			return
		}
	}
}

// refreshTargets reads each listener's servers from the Source, and ends the sessions of servers that are no longer
// listed.
func (p *Proxy) refreshTargets(ctx context.Context) {
	source := p.cfg.Source
	for _, t := range slices.Concat(source.Targets(Primary), source.Targets(Worker), source.Targets(Standby)) {
		p.names.Prefetch(ctx, t.Addr)
	}
	for _, l := range p.listeners {
		for t, n := range l.balancer.setTargets(source.Targets(l.Kind)) {
			l.log.Info("a server has changed its role or is unusable, so its proxy sessions move or end",
				"node", t.Name, "epoch", t.Epoch.String(), "sessions", n)
		}
		l.holds.forgetUnlistedReaders(l.balancer.listTargets())
		l.holds.releaseRolledBack(l.balancer.listTargets())
		for _, t := range l.balancer.listTargets() {
			l.policies.refresh(ctx, t.Addr)
		}
	}
}
