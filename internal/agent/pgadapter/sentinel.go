package pgadapter

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/fence"
)

// SentinelConfig describes how to reach the sentinel, and how to start one.
type SentinelConfig struct {
	Spawn   fence.SpawnConfig
	DataDir string
	Account osuser.Account // the account that PostgreSQL runs as
	// Watchdog is sent to the sentinel on every new connection.
	Watchdog fence.WatchdogRequest
	// TTL returns the length of the next lease, or 0 if that is unknown. The function may be nil.
	TTL func() time.Duration
}

// Sentinel is the agent's connection to the sentinel, which is the parent process of PostgreSQL. It implements
// agent.Sentinel.
type Sentinel struct {
	cfg             SentinelConfig
	pg              *pgmanager.Instance
	events          poll.Signal
	superseded      chan struct{}
	closeSuperseded sync.Once

	// dialing is held while a connection is made. The sentinel accepts only its newest connection, so two concurrent
	// dials would look like a takeover by another agent.
	dialing sync.Mutex

	mu       sync.Mutex
	client   *fence.Client
	last     fence.Status
	lastExit *exitReason
}

// exitReason caches the message in PostgreSQL's log file that explains one exit of the postmaster.
type exitReason struct {
	exitedAt time.Time
	done     chan struct{} // closed when text is known
	text     string
}

// exitReasonTimeout limits how long Ping waits to read the cause of an exit from PostgreSQL's log file. The disk of
// that file may hang, which must not delay the renewal of the lease.
const exitReasonTimeout = 100 * time.Millisecond

// OpenSentinel connects to the running sentinel, or starts one.
func OpenSentinel(ctx context.Context, cfg SentinelConfig, pg *pgmanager.Instance) (*Sentinel, error) {
	s := &Sentinel{cfg: cfg, pg: pg, events: poll.NewSignal(), superseded: make(chan struct{})}
	if st, err := fence.Peek(ctx, cfg.Spawn.Socket); err == nil {
		go reapSentinel(st.SentinelPID)
	} else {
		// The sentinel has died. If the postmaster has died too, some of its backends may still be running.
		if _, running := pg.Host.Postmaster.Running(); !running {
			if err := fence.KillAll(ctx, cfg.Account, cfg.DataDir); err != nil {
				return nil, fmt.Errorf("leftover processes of an earlier PostgreSQL server are still running: %w", err)
			}
		}
	}
	if err := fence.Spawn(ctx, cfg.Spawn); err != nil {
		return nil, err
	}
	if err := s.dial(ctx); err != nil {
		return nil, fmt.Errorf("could not connect to the sentinel (PostgreSQL's supervisor process): %w", err)
	}
	return s, nil
}

// Superseded returns a channel that is closed when another agent process has taken over the sentinel. This agent must
// then exit.
func (s *Sentinel) Superseded() <-chan struct{} { return s.superseded }

func (s *Sentinel) dial(ctx context.Context) error {
	c, err := fence.Dial(ctx, s.cfg.Spawn.Socket)
	if err != nil {
		return err
	}
	st := c.InitialStatus()
	if s.cfg.Watchdog.Mode != "" {
		st, err = c.SetWatchdog(ctx, s.cfg.Watchdog)
		if err != nil {
			_ = c.Close()
			return err
		}
	}
	s.mu.Lock()
	s.client, s.last = c, st
	s.mu.Unlock()
	go s.forwardEvents(c)
	return nil
}

func (s *Sentinel) forwardEvents(c *fence.Client) {
	for e := range c.Events() {
		if e.Kind == fence.Superseded {
			s.closeSuperseded.Do(func() { close(s.superseded) })
		}
		s.events.Notify()
	}
}

func (s *Sentinel) conn() *fence.Client {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.client
}

// Close closes the connection. The sentinel and PostgreSQL keep running.
func (s *Sentinel) Close() error { return s.conn().Close() }

// Shutdown makes the sentinel exit. PostgreSQL must have stopped.
func (s *Sentinel) Shutdown(ctx context.Context) error { return s.conn().Shutdown(ctx) }

// Dismiss ends the sentinel of a server that Patroni manages, without affecting that server. A sentinel that is the
// postmaster's parent keeps running, because the postmaster would exit with it.
func (s *Sentinel) Dismiss(ctx context.Context) error {
	status, err := s.conn().Status(ctx)
	switch {
	case err != nil:
		return err
	case status.Postmaster == 0:
		return s.Shutdown(ctx)
	case status.Adopted && status.FencingSuspended: // The sentinel refuses a shutdown while the server runs.
		return syscall.Kill(status.SentinelPID, syscall.SIGKILL)
	}
	return nil
}

// Instance returns the unique ID of the running sentinel process. A lease is tied to this ID, so a restarted sentinel
// cannot use the lease of its predecessor.
func (s *Sentinel) Instance() string { return s.Status().Instance }

// Status returns the status that the sentinel last reported.
func (s *Sentinel) Status() fence.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}

// IsPostmasterFrozen reports whether the postmaster is stopped by a signal such as SIGSTOP. It never blocks.
func (s *Sentinel) IsPostmasterFrozen() bool { return isFrozen(s.Status().Postmaster) }

// SuspendServer stops all processes of PostgreSQL with a signal.
func (s *Sentinel) SuspendServer() error { return s.pg.Host.Suspend(s.Status().Postmaster) }

// ResumeServer continues the processes that SuspendServer has stopped.
func (s *Sentinel) ResumeServer() error { return s.pg.Host.Resume(s.Status().Postmaster) }

// ResumeServerForShutdown continues a suspended server with a fast shutdown.
func (s *Sentinel) ResumeServerForShutdown() error {
	return s.pg.Host.ResumeForShutdown(s.Status().Postmaster)
}

// Events returns a channel that receives a value when the sentinel's status has changed.
func (s *Sentinel) Events() <-chan struct{} { return s.events }

// RememberedDeadline returns the lease that the sentinel last reported: its epoch, and the time at which the sentinel
// will stop the primary unless the lease is renewed. The sentinel outlives the agent, so an earlier agent process may
// have set these values. The boolean is false if the sentinel enforces no lease.
func (s *Sentinel) RememberedDeadline() (fsm.Epoch, lease.Stamp, bool) {
	st := s.Status()
	d := st.Deadline
	if d == nil || d.Instance != st.Instance {
		return fsm.Epoch{}, lease.Stamp{}, false
	}
	return fsm.Epoch(d.Epoch), lease.Stamp{Raw: d.Raw, Boot: d.Boot}, true
}

// Ping queries the sentinel's status. It reconnects if the connection has broken.
func (s *Sentinel) Ping(ctx context.Context) (decide.Sentinel, error) {
	c := s.conn()
	st, err := c.Status(ctx)
	if errors.Is(err, fence.ErrClosed) {
		st, err = s.reconnect(ctx, c)
	}
	if err != nil {
		return decide.Sentinel{}, err
	}
	s.mu.Lock()
	s.last = st
	s.mu.Unlock()
	if st.Watchdog != nil && s.cfg.TTL != nil {
		st.Watchdog = new(checkWatchdogTimeout(*st.Watchdog, s.cfg.TTL()))
	}
	d := translateStatus(st, s.cfg.Watchdog.Mode)
	if x := st.LastExit; x != nil && !x.Fenced {
		if reason := s.findExitReason(x.At, x.Code > 0); reason != "" {
			d.Exit = fsm.ReasonDetailed.With(d.Exit, reason)
			d.ExitMessage = reason
		}
	}
	return d, nil
}

// findExitReason returns the message in PostgreSQL's log file that explains the postmaster's exit at the given time. It
// reads the file once for each exit, in the background, and returns "" until the read has finished.
func (s *Sentinel) findExitReason(at time.Time, hasErrorCode bool) string {
	s.mu.Lock()
	w := s.lastExit
	if w == nil || !w.exitedAt.Equal(at) {
		w = &exitReason{exitedAt: at, done: make(chan struct{})}
		s.lastExit = w
		go func() {
			w.text = s.pg.Startup.ExitReason(hasErrorCode)
			close(w.done)
		}()
	}
	s.mu.Unlock()
	select {
	case <-w.done:
		return w.text
	case <-time.After(exitReasonTimeout):
		return ""
	}
}

// reconnect dials again after a connection has broken. A refused connection means that the sentinel is gone, but a
// timeout does not.
func (s *Sentinel) reconnect(ctx context.Context, broken *fence.Client) (fence.Status, error) {
	if !s.dialing.TryLock() {
		return fence.Status{}, errors.New("another attempt to connect to the sentinel (fencing process) is in progress")
	}
	defer s.dialing.Unlock()
	if c := s.conn(); c != broken {
		return c.Status(ctx)
	}
	select {
	case <-s.superseded:
		return fence.Status{}, errors.New("another Matriarch process has taken control of the sentinel (fencing " +
			"process)")
	default:
	}
	err := s.dial(ctx)
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" && ctx.Err() == nil {
		return fence.Status{}, fmt.Errorf("%w: %w", agent.ErrSentinelGone, err)
	}
	if err != nil {
		return fence.Status{}, err
	}
	return s.conn().Status(ctx)
}

func translateStatus(st fence.Status, mode fence.WatchdogMode) decide.Sentinel {
	d := decide.Sentinel{
		Connected: true, Postmaster: st.Postmaster, Primary: st.Role == fence.RolePrimary,
		Epoch: fsm.Epoch(st.Epoch), Adopted: st.Adopted, InMaintenance: st.FencingSuspended,
	}
	if st.Postmaster == 0 && st.ProcessCount > 0 {
		d.Postmaster, d.ChildrenRemain = st.SentinelPID, true // The server counts as running while any process is left.
	}
	if x := st.LastExit; x != nil {
		d.Exit = fsm.ReasonCode(x.Cause.Code).With()
		for _, text := range x.Cause.Args {
			d.Exit.Args = append(d.Exit.Args, fsm.Quote(text))
		}
	}
	d.Watchdog, d.PromotionObstacle = checkWatchdog(st.Watchdog, mode)
	return d
}

// checkWatchdogTimeout marks an idle watchdog as failed if it would reset the host between two renewals of a lease.
func checkWatchdogTimeout(w fence.WatchdogStatus, ttl time.Duration) fence.WatchdogStatus {
	timeout := time.Duration(w.TimeoutMS) * time.Millisecond
	if w.State == fence.WatchdogIdle && ttl > 0 && timeout+ttl/10+time.Second > ttl {
		w.State = fence.WatchdogFailed
		w.Problem = fmt.Sprintf("the watchdog's shortest timeout is %s, which is too long for a lease of %s: "+
			"raise the ttl setting", timeout, ttl)
	}
	return w
}

// checkWatchdog converts the status of the host's watchdog device into two conditions for the node's report. The first
// describes the watchdog's state. The second is set only if a watchdog is required but has failed, in which case this
// node must not be promoted.
func checkWatchdog(w *fence.WatchdogStatus, mode fence.WatchdogMode) (found, obstacle fsm.Condition) {
	if mode == "" || mode == fence.WatchdogOff {
		return found, obstacle
	}
	isUnreported := w == nil
	if isUnreported {
		w = &fence.WatchdogStatus{State: fence.WatchdogFailed}
	}
	if w.State != fence.WatchdogFailed {
		return fsm.WatchdogEnabled.With(coded.Kind(mode), coded.State(w.State), w.Problem, w.Unstoppable), obstacle
	}
	if mode == fence.WatchdogRequired {
		obstacle = fsm.CannotPromote.With(w.Problem, true, coded.Unknown(isUnreported))
	}
	return fsm.WatchdogFailed.With(coded.Kind(mode), coded.State(w.State), w.Problem, isUnreported), obstacle
}

// Start makes the sentinel start PostgreSQL as a standby.
func (s *Sentinel) Start(ctx context.Context) error {
	c, err := s.pg.Starter.Prepare(ctx)
	if err != nil {
		return err
	}
	_, err = s.conn().Start(ctx, fence.StartRequest{
		Argv: c.Argv, Env: c.Env, Dir: c.Dir, UID: c.UID, GID: c.GID, Groups: c.Groups, LogFile: c.LogFile,
	})
	return err
}

const (
	// fastStopStallLimit is for how long a fast shutdown may make no progress before it becomes immediate.
	fastStopStallLimit = 30 * time.Second
	// maxFastStop is the sentinel's own limit. It matters only if the agent exits while a fast shutdown hangs.
	maxFastStop = time.Hour
	// immediateStopTimeout is when the sentinel kills the processes that an immediate shutdown has left.
	immediateStopTimeout = time.Second
)

// Stop shuts PostgreSQL down, and returns when none of its processes is left. A fast shutdown may take any time, and
// becomes immediate if its checkpoint makes no progress. That also happens after ctx has ended.
func (s *Sentinel) Stop(ctx context.Context, immediate bool) error {
	conn := s.conn()
	immediately := fence.StopRequest{Mode: fence.Immediate, TimeoutMS: immediateStopTimeout.Milliseconds()}
	if immediate {
		if s.IsPostmasterFrozen() { // A suspended postmaster handles no signal.
			immediately.TimeoutMS = 1
		}
		return s.requestStop(ctx, conn, immediately)
	}
	done := make(chan error, 1)
	go func() {
		ctx := context.WithoutCancel(ctx)
		err := s.pg.Checkpointer.Await(ctx, fastStopStallLimit, func(ctx context.Context) error {
			return s.requestStop(ctx, conn, fence.StopRequest{Mode: fence.Fast, TimeoutMS: maxFastStop.Milliseconds()})
		})
		if poll.IsStalled(err) {
			s.pg.Host.Log.Warn("the fast shutdown of PostgreSQL hangs: stopping it immediately", "reason", err)
			ctx, cancel := context.WithTimeout(ctx, fastStopStallLimit)
			defer cancel()
			err = s.requestStop(ctx, conn, immediately)
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Sentinel) requestStop(ctx context.Context, conn *fence.Client, r fence.StopRequest) error {
	_, err := conn.Stop(ctx, r)
	if errors.Is(err, fence.ErrNotRunning) {
		return nil
	}
	if err == nil {
		s.pg.Startup.MarkStopped()
	}
	return err
}

// Promote makes the sentinel promote the standby to be the primary of epoch e. It returns agent.ErrIneligible if a
// watchdog device is required but not available. It returns agent.ErrEpochRefused if the sentinel has permanently ruled
// out a promotion in that epoch.
func (s *Sentinel) Promote(ctx context.Context, e fsm.Epoch) error {
	_, err := s.conn().Promote(ctx, fence.Epoch(e))
	if errors.Is(err, fence.ErrWatchdog) {
		return fmt.Errorf("%w: %w", agent.ErrIneligible, err)
	}
	if errors.Is(err, fence.ErrEpoch) {
		// A server that already runs under an epoch gets the same error. The agent stops that server first.
		if st, serr := s.conn().Status(ctx); serr == nil && st.Role == fence.RoleStandby && st.Epoch.IsZero() {
			return fmt.Errorf("%w: %w", agent.ErrEpochRefused, err)
		}
	}
	return err
}

// RefuseEpoch ensures that this sentinel process never promotes the server under epoch e.
func (s *Sentinel) RefuseEpoch(ctx context.Context, e fsm.Epoch) error {
	return s.conn().RetireEpoch(ctx, fence.Epoch(e))
}

// Adopt makes the sentinel supervise a running server that the sentinel did not start. If the server is a primary, e is
// the epoch of its lease. Otherwise e is zero.
func (s *Sentinel) Adopt(ctx context.Context, e fsm.Epoch) error {
	pid, ok := s.pg.Host.Postmaster.Running()
	if !ok {
		return errors.New("the PostgreSQL server to adopt is no longer running")
	}
	r := fence.AdoptRequest{PID: pid, Dir: s.cfg.DataDir, GraceMS: 2000}
	if !e.IsZero() {
		r.Epoch = new(fence.Epoch(e))
	}
	_, err := s.conn().Adopt(ctx, r)
	return err
}

// SuspendFencing keeps the sentinel from stopping the server for any reason, until ResumeFencing is called.
func (s *Sentinel) SuspendFencing(ctx context.Context) error {
	_, err := s.conn().SuspendFencing(ctx)
	return err
}

// ResumeFencing makes the sentinel enforce the lease again. The sentinel lets the server run as the primary of epoch e,
// and stops it when the time in the argument until has passed. If e is zero, this node has no lease, and the sentinel
// immediately stops a server that accepts writes.
func (s *Sentinel) ResumeFencing(ctx context.Context, e fsm.Epoch, until lease.Stamp) error {
	var d *fence.Deadline
	if !e.IsZero() {
		d = new(s.deadline(e, until))
	}
	_, err := s.conn().ResumeFencing(ctx, d)
	return err
}

// SetDeadline passes a renewed lease to the sentinel. The argument until is the time at which the sentinel will stop
// the primary of epoch e, unless the lease is renewed again. The call does nothing if the sentinel already has a later
// time.
func (s *Sentinel) SetDeadline(ctx context.Context, e fsm.Epoch, until lease.Stamp) error {
	err := s.conn().SetDeadline(ctx, s.deadline(e, until))
	if errors.Is(err, fence.ErrStale) { // The sentinel already has this deadline or a later one.
		return nil
	}
	return err
}

func (s *Sentinel) deadline(e fsm.Epoch, until lease.Stamp) fence.Deadline {
	return fence.Deadline{Instance: s.Instance(), Epoch: fence.Epoch(e), Raw: until.Raw, Boot: until.Boot}
}

// KillAndReplace kills the sentinel and every process of PostgreSQL, and then starts a new sentinel.
func (s *Sentinel) KillAndReplace(ctx context.Context) error {
	if st := s.Status(); st.SentinelPID != 0 {
		killSentinel(st.SentinelPID, s.cfg.Spawn.Socket)
	}
	if err := fence.KillAll(ctx, s.cfg.Account, s.cfg.DataDir); err != nil {
		return err
	}
	return s.Replace(ctx)
}

// Replace starts a new sentinel in place of one that has exited, and connects to it. PostgreSQL is not affected.
func (s *Sentinel) Replace(ctx context.Context) error {
	s.dialing.Lock()
	defer s.dialing.Unlock()
	_ = s.conn().Close()
	if err := fence.Spawn(ctx, s.cfg.Spawn); err != nil {
		return err
	}
	return s.dial(ctx)
}
