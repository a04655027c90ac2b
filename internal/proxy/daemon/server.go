package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/internal/proxy"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
)

const (
	// accountName is the OS account of the process, if that account exists.
	accountName   = "matriarch-proxy"
	oomScoreFile  = "/proc/self/oom_score_adj"
	statsInterval = 500 * time.Millisecond
	// idleStatsInterval applies without clients, when only a server's access policy can change the statistics.
	idleStatsInterval = 5 * time.Second
)

// server is the proxy process. It implements proxy.Source and proxy.MoveSource.
type server struct {
	proxy *proxy.Proxy
	slots limit.Semaphores
	agent atomic.Pointer[link] // nil while no agent is connected
	// probeRequests has the requests for a probe that were sent within the last second.
	probeRequests sync.Map

	mu           sync.Mutex
	config       Config
	ports        []*os.File
	routes       Routes
	certificates *proxy.Certificates
	changed      chan struct{}
	// orphanedAt is when the agent that sent the routes disconnected, or zero.
	orphanedAt time.Time
}

// Serve drops the process's privileges, and runs the proxy on the inherited sockets. It returns after SIGTERM or the
// agent's request, or once a retired proxy has no sessions.
func Serve(ctx context.Context, stdin io.Reader, newLogger func(Config) (*slog.Logger, error)) error {
	control, err := net.FileListener(os.NewFile(controlFD, "control"))
	if err != nil {
		return fmt.Errorf("only 'matriarch run' can start the proxy: %w", err)
	}
	defer control.Close()
	s := &server{changed: make(chan struct{}), routes: Routes{TTL: time.Minute}, orphanedAt: time.Now()}
	if err := json.NewDecoder(stdin).Decode(&s.config); err != nil {
		return fmt.Errorf("could not read the proxy's configuration: %w", err)
	}
	log, err := newLogger(s.config)
	if err != nil {
		return err
	}
	if os.Getenv("GOMAXPROCS") == "" { // Spare threads spin in search of work, and take that time from PostgreSQL.
		runtime.GOMAXPROCS(max(1, runtime.GOMAXPROCS(0)/2))
	}
	if score, _ := os.ReadFile(oomScoreFile); bytes.HasPrefix(score, []byte("-")) {
		// The agent's protection would make the kernel kill PostgreSQL first. Any process may raise its score.
		_ = os.WriteFile(oomScoreFile, []byte("0"), 0)
	}
	as, err := osuser.LookupName(accountName)
	if err != nil || as.UID == 0 {
		as = osuser.Nobody()
	}
	if err := as.DropPrivileges(); errors.Is(err, osuser.ErrNotConfined) {
		log.Warn("the proxy process has all rights of its OS account", "reason", err)
	} else if err != nil {
		return err
	}
	for i := range s.config.Listeners {
		s.ports = append(s.ports, os.NewFile(uintptr(controlFD+1+i), "proxy port"))
	}
	s.proxy, err = proxy.New(proxy.Config{
		Listeners: s.config.Listeners, Ports: s.ports, Source: s, MoveSource: s, Log: log, RequestProbe: s.requestProbe,
	})
	if err != nil {
		return err
	}
	signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2)
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	go s.serveAgents(context.WithoutCancel(ctx), control, s.buildHandlers(stop))
	go s.watchAgent(ctx)
	return s.proxy.Run(ctx)
}

func (s *server) buildHandlers(stop func()) handlers {
	all := handlers{}
	describe.handle(all, func(context.Context, none) (Config, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.config, nil
	})
	setRoutes.handle(all, func(_ context.Context, r Routes) (none, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if r.isOlderThan(s.routes) || s.agent.Load() == nil {
			return none{}, errors.New("the routes are outdated")
		}
		s.useCertificates(r.Certificates)
		s.routes, s.orphanedAt = r, time.Time{}
		s.announceChange()
		return none{}, nil
	})
	retire.handle(all, func(context.Context, none) (none, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.closePorts()
		return none{}, nil
	})
	drain.handle(all, func(context.Context, none) (none, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.config.Program = "" // If the agent dies now, the next one must retire this process.
		s.proxy.Drain()
		return none{}, nil
	})
	holdSessions.handle(all, s.proxy.Hold)
	listSessions.handle(all, func(context.Context, none) (proxy.SessionList, error) {
		return s.proxy.ListSessions(), nil
	})
	cancelQuery.handle(all, func(ctx context.Context, key []byte) (bool, error) {
		// The cancel of a held query waits for the end of the hold, and must not occupy a handler for so long.
		found := make(chan bool, 1)
		go func() { found <- s.proxy.Cancel(ctx, key) }()
		select {
		case isFound := <-found:
			return isFound, nil
		case <-time.After(time.Second):
			return true, nil
		}
	})
	shutDown.handle(all, func(context.Context, none) (none, error) { stop(); return none{}, nil })
	return all
}

// serveAgents serves one agent after the other.
func (s *server) serveAgents(ctx context.Context, control net.Listener, all handlers) {
	for {
		conn, err := control.Accept()
		if err != nil { // Clients may have used up the file descriptors.
			poll.Sleep(ctx, poll.Interval)
			continue
		}
		agent := newLink(conn)
		s.mu.Lock()
		_ = sendPorts(conn.(*net.UnixConn), s.ports) // A failure also ends the link.
		s.agent.Store(agent)
		s.mu.Unlock()
		agent.serve(ctx, all)
		s.mu.Lock()
		s.agent.Store(nil)
		if s.orphanedAt.IsZero() {
			s.orphanedAt = time.Now()
		}
		s.mu.Unlock()
	}
}

// watchAgent reports changed statistics, and lets the routes of a former agent expire.
func (s *server) watchAgent(ctx context.Context) {
	var reported []proxy.ListenerStats
	var reportedTo *link
	for poll.Sleep(ctx, statsInterval) {
		isOrphaned := s.expireRoutes()
		connected, changed := s.proxy.NextConnection(), s.Changed()
		stats, agent := s.proxy.Stats(), s.agent.Load()
		if agent != reportedTo || !reflect.DeepEqual(stats, reported) {
			_, _ = reportStats.call(ctx, agent, stats) // The next agent gets a new report.
			reported, reportedTo = stats, agent
		} else if connected != nil && agent != nil && !isOrphaned {
			select {
			case <-ctx.Done():
			case <-connected:
			case <-changed:
			case <-agent.closed:
			case <-time.After(idleStatsInterval):
			}
		}
	}
}

// expireRoutes stops giving outdated routes to new clients. Without any agent it closes the ports, so that clients try
// another host at once. It reports whether the routes are from a former agent.
func (s *server) expireRoutes() (isOrphaned bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.orphanedAt.IsZero() || time.Since(s.orphanedAt) < s.routes.TTL {
		return !s.orphanedAt.IsZero()
	}
	for _, targets := range s.routes.Targets {
		for i := range targets {
			targets[i].Draining = true
		}
	}
	s.announceChange()
	if s.agent.Load() == nil {
		s.closePorts()
	}
	return true
}

// closePorts retires the process. The caller holds s.mu.
func (s *server) closePorts() {
	s.proxy.Retire()
	closeFiles(s.ports)
	s.config.Listeners, s.ports = nil, nil
}

// announceChange makes the proxy read the routes again. The caller holds s.mu.
func (s *server) announceChange() {
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *server) Targets(k proxy.Kind) []proxy.Target {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.routes.Targets[k])
}

func (s *server) ClusterID() string { return s.config.ClusterID }

func (s *server) ToleratedSilence() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.routes.ToleratedSilence
}

func (s *server) UpgradeWaitLimit() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.routes.UpgradeWaitLimit
}

func (s *server) Changed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

func (s *server) Stopping(ctx context.Context, t proxy.Target) bool {
	isSteady := func(now proxy.Target) bool { return now.Node == t.Node && now.Epoch == t.Epoch && now.Operation == "" }
	if t.Epoch.IsZero() || slices.ContainsFunc(append(s.Targets(proxy.Primary), s.Targets(proxy.Worker)...), isSteady) {
		return false // Outside a switchover, clients need not wait for an agent that may be frozen.
	}
	release, err := s.slots.Acquire(ctx, string(checkStopping), maxClientRequests)
	if err != nil {
		return s.isDraining(t)
	}
	defer release()
	if s.isDraining(t) {
		return true
	}
	isStopping, _ := checkStopping.call(ctx, s.agent.Load(), t) // Without an agent, the routes apply.
	return isStopping
}

// isDraining reports whether the routes no longer send new sessions to a primary.
func (s *server) isDraining(t proxy.Target) bool {
	return !slices.ContainsFunc(append(s.Targets(proxy.Primary), s.Targets(proxy.Worker)...),
		func(now proxy.Target) bool {
			return now.Node == t.Node && now.Epoch == t.Epoch && !now.Draining
		})
}
