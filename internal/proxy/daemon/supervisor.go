package daemon

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"matriarch/internal/proxy"
	"matriarch/internal/proxy/access"
	"matriarch/internal/proxy/login"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
)

const (
	callTimeout  = 10 * time.Second
	pingInterval = 2 * time.Second
	pingTimeout  = 5 * time.Second
	respawnDelay = 200 * time.Millisecond
	// gatewayNotice is how long the ports of a stopping node stay open, so that gateways turn away first. Closing a
	// port resets the connections that have not been accepted yet.
	gatewayNotice = 500 * time.Millisecond
)

// Agent answers the questions of the proxy processes.
type Agent interface {
	// Routes returns the current routes, and a channel that is closed when they change.
	Routes() (Routes, <-chan struct{})
	// Stopping implements that method of proxy.Source.
	Stopping(context.Context, proxy.Target) bool
	// FetchVerifier and BroadcastCancel implement these methods of proxy.MoveSource.
	FetchVerifier(context.Context, proxy.VerifierRequest) (login.Verifier, error)
	BroadcastCancel(ctx context.Context, key []byte) (bool, error)
	// AskAboutBackend and FetchAccessPolicy implement these methods of proxy.Source.
	AskAboutBackend(context.Context, proxy.BackendQuestion) (proxy.BackendReply, error)
	FetchAccessPolicy(ctx context.Context, address string) (access.Policy, error)
}

// Supervisor keeps one proxy process running, and supplies it and all retired processes with routes.
type Supervisor struct {
	dir     string
	config  Config
	agent   Agent
	log     *slog.Logger
	ports   []*os.File              // The ports stay open while a crashed process is replaced.
	current atomic.Pointer[process] // nil if no port is configured
	stalled atomic.Int32            // the number of processes that have missed a ping, and have not been killed yet

	mu        sync.Mutex
	processes []*process
	lastPark  parkRecord
}

// process is the agent's handle of a proxy process.
type process struct {
	*link
	socket string
	config Config
	stats  atomic.Pointer[[]proxy.ListenerStats]
}

// Open connects to the running proxy processes, whose sockets are in dir. Unless one of them has this configuration
// and runs this executable, it starts a new one. It retires all others.
func Open(ctx context.Context, dir string, config Config, agent Agent, log *slog.Logger) (*Supervisor, error) {
	s := &Supervisor{dir: dir, config: config, agent: agent, log: log}
	var sockets []string
	err := osuser.WithOwnRights(func() error {
		var exe syscall.Stat_t
		err := syscall.Stat("/proc/self/exe", &exe)
		s.config.Program = fmt.Sprint(exe.Ino, exe.Size, exe.Mtim)
		entries, _ := os.ReadDir(dir) // A node that never had a proxy has no directory.
		for _, entry := range entries {
			sockets = append(sockets, filepath.Join(dir, entry.Name()))
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("could not identify the executable: %w", err)
	}
	s.ports = make([]*os.File, len(config.Listeners))
	for _, socket := range sockets {
		if err := s.adoptProcess(ctx, socket); err != nil {
			log.Warn("could not take over a proxy process", "socket", socket, "error", err)
		}
	}
	if s.current.Load() != nil || len(config.Listeners) == 0 {
		return s, nil
	}
	return s, s.startProcess(ctx)
}

// adoptProcess connects to a process that an earlier agent started, and keeps those of its ports that are still needed.
func (s *Supervisor) adoptProcess(ctx context.Context, socket string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if pidfd, err := openPidfd(socket); err == nil {
		go reapProcess(pidfd)
	}
	p, ports, err := s.connectOrKill(ctx, socket)
	if errors.Is(err, syscall.ECONNREFUSED) { // The process has exited.
		return osuser.WithOwnRights(func() error { return os.Remove(socket) })
	} else if err != nil {
		return err
	}
	for i, wanted := range s.config.Listeners {
		at := slices.IndexFunc(p.config.Listeners, func(l proxy.Listener) bool { return l.Addr == wanted.Addr })
		if at >= 0 && at < len(ports) && s.ports[i] == nil {
			s.ports[i], ports[at] = ports[at], nil
		}
	}
	closeFiles(ports)
	switch {
	case s.current.Load() == nil && len(s.ports) > 0 && reflect.DeepEqual(p.config, s.config):
		s.current.Store(p)
	case p.config.ClusterID != s.config.ClusterID:
		_, err = shutDown.call(ctx, p.link, none{})
	default:
		_, err = retire.call(ctx, p.link, none{})
	}
	if errors.Is(err, errLinkClosed) { // A process without sessions exits at once.
		return nil
	}
	return err
}

// connectOrKill connects to a process, and kills it if it does not answer within pingTimeout. A stalled process would
// keep its ports and its sessions' locks, and could resume with outdated routes.
func (s *Supervisor) connectOrKill(ctx context.Context, socket string) (*process, []*os.File, error) {
	pingCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // The timeout passes in steps, so that a stall of the agent or the host counts as only one step.
		defer cancel()
		for range pingTimeout / time.Second {
			poll.Sleep(pingCtx, time.Second)
		}
	}()
	pidfd, killErr := openPidfd(socket)
	if killErr == nil {
		defer unix.Close(pidfd)
	}
	p, ports, err := s.connect(pingCtx, socket)
	if err == nil || pingCtx.Err() == nil || ctx.Err() != nil || errors.Is(err, syscall.ECONNREFUSED) {
		return p, ports, err
	}
	s.log.Error("killing a proxy process that does not answer, which ends its sessions", "socket", socket)
	if killErr == nil {
		killErr = killAndWait(ctx, pidfd)
	}
	return nil, nil, errors.Join(err, killErr)
}

// buildSocketName returns a process's ID and the low bits of its start time. Later agents find the process by that
// name.
func buildSocketName(pid int) string {
	var stat procfs.ProcStat
	if p, err := procfs.NewProc(pid); err == nil {
		stat, _ = p.Stat() // If /proc hides the process, the ID must suffice.
	}
	return fmt.Sprintf("%d-%x", pid, uint16(stat.Starttime))
}

// openPidfd opens the process of a socket. It fails if another process has reused the ID.
func openPidfd(socket string) (int, error) {
	digits, _, _ := strings.Cut(filepath.Base(socket), "-")
	pid, _ := strconv.Atoi(digits)
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err == nil && buildSocketName(pid) != filepath.Base(socket) {
		return 0, errors.Join(fmt.Errorf("process %d is not this node's proxy", pid), unix.Close(pidfd))
	}
	return pidfd, err
}

// reapProcess keeps a process from becoming a zombie if the agent has started it before replacing itself with execve.
func reapProcess(pidfd int) {
	defer unix.Close(pidfd)
	_ = unix.Waitid(unix.P_PIDFD, pidfd, nil, unix.WEXITED, nil) // This fails at once for another parent's child.
}

// killAndWait returns once a process has exited, and has thereby released its ports.
func killAndWait(ctx context.Context, pidfd int) error {
	if err := unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0); err != nil {
		return err
	}
	return poll.Within(ctx, pingTimeout, func(context.Context) (bool, error) {
		exited, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
		return exited > 0, nil
	})
}

// connect opens the link to a process, and begins to send it the routes. The caller closes the ports.
func (s *Supervisor) connect(ctx context.Context, socket string) (p *process, ports []*os.File, err error) {
	var conn *net.UnixConn
	if err := osuser.WithOwnRights(func() (err error) {
		conn, err = net.DialUnix("unix", nil, &net.UnixAddr{Name: socket})
		return err
	}); err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Now()) })()
	ports, err = receivePorts(conn)
	if err != nil {
		return nil, nil, errors.Join(err, conn.Close())
	}
	p = &process{link: newLink(conn), socket: socket}
	go p.serve(context.WithoutCancel(ctx), s.buildHandlers(p))
	p.config, err = describe.call(ctx, p.link, none{})
	if err != nil {
		closeFiles(ports)
		return nil, nil, errors.Join(err, conn.Close())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.processes = append(s.processes, p)
	go s.sendRoutes(context.WithoutCancel(ctx), p)
	return p, ports, nil
}

func (s *Supervisor) buildHandlers(p *process) handlers {
	all := handlers{}
	checkStopping.handle(all, func(ctx context.Context, t proxy.Target) (bool, error) {
		return s.agent.Stopping(ctx, t), nil
	})
	fetchVerifier.handle(all, s.agent.FetchVerifier)
	fetchPolicy.handle(all, s.agent.FetchAccessPolicy)
	broadcastCancel.handle(all, s.agent.BroadcastCancel)
	askAboutBackend.handle(all, func(ctx context.Context, q proxy.BackendQuestion) (proxy.BackendReply, error) {
		ctx, cancel := context.WithTimeout(ctx, q.Timeout)
		defer cancel()
		return s.agent.AskAboutBackend(ctx, q)
	})
	reportStats.handle(all, func(_ context.Context, stats []proxy.ListenerStats) (none, error) {
		p.stats.Store(&stats)
		return none{}, nil
	})
	return all
}

// sendRoutes sends every change of the routes. It forgets the process when its link ends.
func (s *Supervisor) sendRoutes(ctx context.Context, p *process) {
	for {
		routes, changed := s.agent.Routes()
		var retry <-chan time.Time
		if routes.Targets != nil {
			if _, err := setRoutes.call(ctx, p.link, routes); err != nil { // This node is still catching up.
				retry = time.After(poll.Interval)
			}
		}
		select {
		case <-retry:
		case <-changed:
		case <-p.closed:
			s.mu.Lock()
			defer s.mu.Unlock()
			s.processes = slices.DeleteFunc(s.processes, func(other *process) bool { return other == p })
			return
		}
	}
}

// startProcess opens the missing ports, and starts the current process.
func (s *Supervisor) startProcess(ctx context.Context) (err error) {
	for i, l := range s.config.Listeners {
		if s.ports[i] == nil {
			s.ports[i], err = l.OpenPort()
			if err != nil {
				return err
			}
		}
	}
	temporary, control, err := s.createSocket()
	if err != nil {
		return fmt.Errorf("could not create the socket of the proxy process: %w", err)
	}
	config, _ := json.Marshal(s.config)
	cmd := exec.CommandContext(context.WithoutCancel(ctx), "/proc/self/exe", "proxy", "--socket-dir", s.dir)
	cmd.Args[0] = os.Args[0]
	cmd.Dir = "/"
	cmd.Env = []string{"GOMAXPROCS=" + os.Getenv("GOMAXPROCS")}
	cmd.Stdin = bytes.NewReader(config)
	cmd.Stderr = os.Stderr
	cmd.ExtraFiles = append([]*os.File{control}, s.ports...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if os.Geteuid() == 0 { // The process drops root itself, so its account never has a chance to trace it.
		cmd.SysProcAttr.Credential = &syscall.Credential{}
	}
	if err := errors.Join(cmd.Start(), control.Close()); err != nil {
		return fmt.Errorf("could not start the proxy process: %w", err)
	}
	socket := filepath.Join(s.dir, buildSocketName(cmd.Process.Pid))
	renameErr := osuser.WithOwnRights(func() error { return os.Rename(temporary, socket) })
	go func() { _ = cmd.Wait(); _ = osuser.WithOwnRights(func() error { return os.Remove(socket) }) }()
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	p, ports, err := s.connect(ctx, socket)
	closeFiles(ports)
	if err != nil {
		_ = cmd.Process.Kill()
		return cmp.Or(renameErr, err)
	}
	s.current.Store(p)
	return nil
}

// createSocket creates a listening Unix socket under a temporary name.
func (s *Supervisor) createSocket() (path string, socket *os.File, err error) {
	err = osuser.WithOwnRights(func() error {
		if err := os.MkdirAll(s.dir, 0o700); err != nil {
			return err
		}
		for number := 1; ; number++ {
			path = filepath.Join(s.dir, "new"+strconv.Itoa(number))
			l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
			if errors.Is(err, syscall.EADDRINUSE) {
				continue
			} else if err != nil {
				return err
			}
			l.SetUnlinkOnClose(false)
			socket, err = l.File()
			return errors.Join(err, l.Close())
		}
	})
	return path, socket, err
}

// Run replaces the current process whenever it exits or stops answering, until ctx ends. The processes keep running
// afterwards.
func (s *Supervisor) Run(ctx context.Context) {
	for _, p := range s.listProcesses() {
		if p != s.current.Load() {
			go s.watchRetired(ctx, p)
		}
	}
	for p := s.current.Load(); p != nil && poll.Sleep(ctx, respawnDelay); p = s.current.Load() {
		p = s.reconnectAfterFailure(ctx, p)
		if p != nil && reflect.DeepEqual(p.config, s.config) {
			s.current.Store(p)
			continue
		}
		if p != nil { // The process has closed its ports after one ttl without an agent.
			go s.watchRetired(ctx, p)
		}
		if ctx.Err() != nil {
			return
		}
		s.log.Error("the proxy process no longer accepts clients: starting a new one")
		for err := s.startProcess(ctx); err != nil; err = s.startProcess(ctx) {
			s.log.Error("could not start the proxy process", "error", err)
			if !poll.Sleep(ctx, callTimeout) {
				return
			}
		}
	}
}

// watchRetired keeps the link to a retired process until that process has exited, or was killed.
func (s *Supervisor) watchRetired(ctx context.Context, p *process) {
	for p != nil && poll.Sleep(ctx, respawnDelay) {
		p = s.reconnectAfterFailure(ctx, p)
	}
}

// reconnectAfterFailure waits until the link to a process fails. It returns a new handle if one side was only slow, and
// nil if the process is gone or ctx has ended.
func (s *Supervisor) reconnectAfterFailure(ctx context.Context, p *process) *process {
	if isStalled := p.awaitFailure(ctx); isStalled {
		s.stalled.Add(1)
		defer s.stalled.Add(-1)
	}
	if ctx.Err() != nil {
		return nil
	}
	_ = p.conn.Close()
	again, ports, err := s.connectOrKill(ctx, p.socket)
	if err != nil && !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, os.ErrNotExist) {
		s.log.Warn("could not reconnect to a proxy process", "socket", p.socket, "error", err)
	}
	closeFiles(ports)
	return again
}

// awaitFailure returns when the process has closed its link or has not answered for pingTimeout, or when ctx ends.
func (p *process) awaitFailure(ctx context.Context) (isStalled bool) {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-p.closed:
			return false
		case <-time.After(poll.UntilMultiple(pingInterval)):
		}
		callCtx, cancel := context.WithTimeout(ctx, pingTimeout)
		_, err := describe.call(callCtx, p.link, none{})
		cancel()
		if err != nil {
			return !errors.Is(err, errLinkClosed)
		}
	}
}

func (s *Supervisor) listProcesses() []*process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.processes)
}

// HasProcesses reports whether a port is configured, or a retired process still has sessions.
func (s *Supervisor) HasProcesses() bool { return len(s.ports)+len(s.listProcesses()) > 0 }

// Drain closes the ports, and waits until the sessions have ended between their transactions, or until ctx ends. Run
// must have returned.
func (s *Supervisor) Drain(ctx context.Context) {
	processes := s.listProcesses()
	for _, p := range processes {
		_, _ = drain.call(ctx, p.link, none{}) // After an error, the sessions continue until Shutdown.
	}
	poll.Sleep(ctx, gatewayNotice)
	closeFiles(s.ports)
	for _, p := range processes {
		_, _ = retire.call(ctx, p.link, none{}) // A process without sessions exits before it answers.
	}
	for _, p := range processes {
		select {
		case <-p.closed:
		case <-ctx.Done():
		}
	}
}

// Shutdown ends all proxy processes and their sessions. Run must have returned.
func (s *Supervisor) Shutdown(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	closeFiles(s.ports)
	for _, p := range s.listProcesses() {
		_, _ = shutDown.call(ctx, p.link, none{}) // The process may exit before it answers.
		select {
		case <-p.closed:
		case <-ctx.Done():
			s.log.Warn("a proxy process has not exited")
		}
	}
}

// Stats returns the last statistics of each configured port. The sessions of retired processes count as active.
func (s *Supervisor) Stats() (all []proxy.ListenerStats) {
	for _, l := range s.config.Listeners {
		sum, active := proxy.ListenerStats{Kind: l.Kind, Addr: l.Addr}, 0
		for _, p := range s.listProcesses() {
			for _, stats := range *cmp.Or(p.stats.Load(), new([]proxy.ListenerStats)) {
				if stats.Kind != l.Kind {
					continue
				}
				active += stats.Active
				if p == s.current.Load() {
					sum = stats
				}
			}
		}
		sum.Active = active
		all = append(all, sum)
	}
	return all
}
