package fence

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// These are the intervals of the sentinel's event loop, which does not poll while no server runs.
const (
	deadlinePoll      = 100 * time.Millisecond // checks of a near deadline, or of any without an alarm
	rolePoll          = 250 * time.Millisecond // checks of a standby's standby.signal without inotify
	watchedRolePoll   = 5 * time.Second        // checks of that file while inotify watches it
	promotePoll       = 10 * time.Millisecond  // checks of standby.signal during a promotion
	slowKillThreshold = time.Second            // a kill that takes longer is logged
)

// roleCheckDelay is the time from an inotify event to the check of standby.signal. It limits the work that PostgreSQL's
// account can cause by touching the file.
const roleCheckDelay = 20 * time.Millisecond

// Config is the configuration of a sentinel process.
type Config struct {
	Socket  string // path of the Unix socket; Socket+".lock" is locked while Run lives
	LogFile string // empty: standard error
	Version string // reported to the agent when it connects

	openWatchdog openDevice // replaces the kernel's watchdog in tests
}

// phase is the lifecycle state of the supervised server. It advances in the order of the constants, may skip stopping,
// and returns to idle when all processes have exited.
type phase int

const (
	idle     phase = iota
	running        // the server runs
	stopping       // a shutdown was signalled; SIGKILL follows at killAt
	killing        // SIGKILL is repeated until no process is left
)

// waiter is a stop or kill request whose response is sent when all PostgreSQL processes have exited.
type waiter struct {
	c  *conn
	id uint64
}

// sentinel holds the state of the sentinel's event loop. Only the goroutine of that loop may access it.
type sentinel struct {
	cfg Config
	log *slog.Logger
	srv *server

	alarm     *alarm     // nil if timerfd is unavailable
	roleWatch *fileWatch // watches standby.signal; nil if inotify is unavailable
	watchdog  watchdog

	guard              guard
	pm                 *postmaster
	phase              phase
	killAt             *Stamp // when a shutdown turns into a kill; nil if only the lease limits it
	reason             string // why the server was stopped or killed
	cause              Cause  // reason in machine-readable form
	fenced             bool
	promotionSignalled bool          // the postmaster was signalled to promote
	nextRoleCheck      Stamp         // when to check standby.signal again
	exit               *Exit         // nil until the current postmaster has exited
	childless          bool          // wait4 found no child
	killBackoff        time.Duration // until the next pass of the kill
	killSince          Stamp
	slowKillLogged     bool // a long kill was logged

	lastExit *Exit
	agent    *conn
	waiters  []waiter
	exiting  bool
}

// Run runs the sentinel and serves its Unix socket. It returns when the agent requests a shutdown, SIGTERM arrives or
// ctx ends, but it ignores each of these while any PostgreSQL process is running. It always ignores SIGHUP, SIGINT and
// SIGPIPE. It returns an error only if it cannot start.
func Run(ctx context.Context, cfg Config) error {
	runtime.LockOSThread() // Never unlocked: the postmaster gets SIGQUIT when this thread exits.
	w := newAsyncWriter(cfg.LogFile)
	log := slog.New(slog.NewTextHandler(w, nil)).With("component", "sentinel", "pid", os.Getpid())
	defer func() {
		close(w.lines)
		<-w.done
	}()
	srv, err := listen(cfg.Socket, log)
	if err != nil {
		return err
	}
	defer srv.close()
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("could not set PR_SET_CHILD_SUBREAPER, which is needed to supervise PostgreSQL's "+
			"processes: %w", err)
	}
	harden(log)
	bell, err := newAlarm()
	if err != nil {
		log.Warn("lease timer is unavailable; checking for lease expiry by polling instead", "error", err)
	}
	defer bell.close()
	roleWatch, err := newFileWatch()
	if err != nil {
		log.Info("inotify is unavailable; checking for a manual promotion by polling instead", "error", err)
	}
	defer roleWatch.close()
	s := &sentinel{cfg: cfg, log: log, srv: srv, alarm: bell, roleWatch: roleWatch, childless: true}
	s.guard.instance = newInstance()
	s.watchdog = watchdog{log: log, open: cfg.openWatchdog}
	if s.watchdog.open == nil {
		s.watchdog.open = openKernelWatchdog
	}
	defer s.watchdog.close()
	log.Info("sentinel started", "instance", s.guard.instance, "socket", cfg.Socket, "version", cfg.Version)
	s.loop(ctx)
	log.Info("sentinel stopped")
	return nil
}

func (s *sentinel) loop(ctx context.Context) {
	sigs := make(chan os.Signal, 16)
	signal.Notify(sigs, unix.SIGCHLD, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGPIPE)
	defer signal.Stop(sigs)
	end := ctx.Done()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for !s.exiting {
		select {
		case sig := <-sigs:
			if sig == unix.SIGTERM {
				s.terminate("SIGTERM")
			}
		case <-end:
			end = nil
			s.terminate("the caller's request")
		case r := <-s.srv.requests:
			s.handleRequest(r)
		case <-s.adoptedGone():
			s.onPostmasterExit(Exit{Code: -1, Reason: s.reason})
		case <-s.alarm.expiries():
		case <-s.roleWatch.changes():
			if now := Clock(); s.nextRoleCheck.Until(now) > roleCheckDelay {
				s.nextRoleCheck = now.Add(roleCheckDelay)
			}
		case <-timer.C:
		}
		s.step(Clock())
		s.setAlarm(Clock())
		timer.Stop()
		if d, ok := s.sleepDuration(Clock()); ok {
			timer.Reset(max(d, time.Millisecond))
		}
	}
}

func (s *sentinel) terminate(by string) {
	if s.phase != idle {
		s.log.Warn("sentinel (fencing process) refused to exit because PostgreSQL is still running",
			"by", by, "postmaster", s.pm.pid)
		return
	}
	s.exiting = true
}

// adoptedGone returns a channel that is closed when an adopted postmaster exits. It returns nil if there is no such
// postmaster, or if the exit has been handled.
func (s *sentinel) adoptedGone() <-chan struct{} {
	if s.pm == nil || s.exit != nil {
		return nil
	}
	return s.pm.gone
}

// step does the work that is due: it reaps children, checks the role and the deadline, continues a kill and pings the
// watchdog. It is safe to call at any time.
func (s *sentinel) step(now Stamp) {
	s.reap()
	if s.phase == running || s.phase == stopping {
		s.watchRole(now)
		s.watchDeadline(now)
	}
	if s.phase == killing {
		s.killPass(now)
	}
	s.maintainWatchdog(now)
}

// maintainWatchdog pings the kernel watchdog as long as the resulting reset time is not later than the lease deadline.
// If the driver cannot be stopped (nowayout), it also keeps pinging when no primary runs, to avoid a needless reset.
func (s *sentinel) maintainWatchdog(now Stamp) {
	end, armed := s.guard.stopDeadline(now)
	if armed || s.watchdog.unstoppable {
		s.watchdog.pingIfDue(now, end)
	}
}

// reap collects the exit status of all exited children, and handles the postmaster's exit.
func (s *sentinel) reap() {
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(-1, &ws, unix.WNOHANG, nil)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			s.childless = err == unix.ECHILD
			return
		case pid == 0:
			s.childless = false
			return
		case s.pm != nil && !s.pm.adopted() && pid == s.pm.pid:
			s.onPostmasterExit(exitOf(ws, s.reason))
		}
	}
}

func exitOf(ws unix.WaitStatus, reason string) Exit {
	if ws.Signaled() {
		return Exit{Code: -1, Signal: int(ws.Signal()), Reason: reason}
	}
	return Exit{Code: ws.ExitStatus(), Reason: reason}
}

// onPostmasterExit records the postmaster's exit and starts to kill its remaining children.
func (s *sentinel) onPostmasterExit(e Exit) {
	if e.Reason == "" {
		s.setReason("exited", "the postmaster exited without a stop request from Matriarch")
		e.Reason = s.reason
	}
	e.At = time.Now().UTC()
	e.Fenced = s.fenced
	e.Cause = s.cause
	s.exit = &e
	s.startKill(e.Reason)
}

// watchRole sends the promotion signal to the postmaster if the agent has requested a promotion. It also checks
// standby.signal to detect that the server was promoted, whether by the sentinel or by an operator. A promoted server
// counts as a primary until it exits.
func (s *sentinel) watchRole(now Stamp) {
	if s.guard.primary || s.nextRoleCheck.Until(now) > 0 {
		return
	}
	every := rolePoll
	if promoting := !s.guard.bound.Epoch.IsZero(); promoting {
		every = promotePoll
		s.orderPromotion()
	} else if s.roleWatch.arm(s.pm.as, filepath.Join(s.pm.dir, "standby.signal")) {
		every = watchedRolePoll
	}
	s.nextRoleCheck = now.Add(every)
	if isStandby(s.pm.as, s.pm.dir) {
		return
	}
	s.guard.primary = true
	s.log.Info("PostgreSQL is now a primary", "postmaster", s.pm.pid, "epoch", s.guard.bound.Epoch.String())
	s.sendEvent(RoleChange, "")
}

func (s *sentinel) orderPromotion() {
	if s.promotionSignalled || s.phase != running {
		return
	}
	done, err := s.pm.orderPromotion(func() bool { return s.guard.bound.Left(Clock()) > SoftStop })
	if err != nil {
		s.log.Warn("could not request the promotion yet; will retry", "error", err)
	}
	s.promotionSignalled = done
}

// watchDeadline fences a server whose lease is expiring: it sends SIGQUIT shortly before the deadline, and SIGKILL at
// the deadline. It also kills a server whose shutdown has timed out.
func (s *sentinel) watchDeadline(now Stamp) {
	end, armed := s.killDeadline(now)
	switch {
	case armed && end.Until(now) <= 0:
		s.fence(now)
		s.startKill(s.reason)
	case armed && !s.fenced && end.Until(now) <= SoftStop:
		s.fence(now)
		s.stop(unix.SIGQUIT, &end)
	}
	if s.phase == stopping && s.killAt != nil && s.killAt.Until(now) <= 0 {
		s.startKill(s.reason)
	}
}

// killDeadline returns the time at which all of the server's processes get SIGKILL, and false if the server has no
// lease deadline. The kernel watchdog, if armed, resets the machine by the lease deadline. The kill is then scheduled
// slightly earlier, so that the sentinel can disarm the watchdog in time.
func (s *sentinel) killDeadline(now Stamp) (Stamp, bool) {
	end, armed := s.guard.stopDeadline(now)
	if armed && s.watchdog.armed() {
		end = end.Add(-killLead)
	}
	return end, armed
}

func (s *sentinel) fence(now Stamp) {
	if s.fenced {
		return
	}
	s.fenced = true
	switch {
	case !s.guard.bound.Epoch.IsZero():
		s.setReason("lease_ends", "the lease of epoch %s expires in %s", s.guard.bound.Epoch,
			s.guard.bound.Left(now).Round(time.Millisecond))
		if over := -s.guard.bound.Left(now); over > 0 { // this process was stopped, or the machine slept
			s.setReason("lease_ended", "the lease of epoch %s expired %s ago", s.guard.bound.Epoch,
				over.Round(time.Millisecond))
		}
	case s.guard.graceEnd != nil:
		s.setReason("no_deadline", "the adopted primary did not receive a lease within the grace period")
	default:
		s.setReason("promoted_outside", "PostgreSQL was promoted outside Matriarch")
	}
	s.log.Warn("fencing", "postmaster", s.pm.pid, "reason", s.reason)
	s.sendEvent(Fenced, s.reason)
}

// setReason records why the server is being stopped or has exited. The formatted sentence is for the sentinel's own
// log. The code and the arguments are reported to the agent, which words them as fsm/reasoncodes.go says.
func (s *sentinel) setReason(code, format string, args ...any) {
	s.reason, s.cause = fmt.Sprintf(format, args...), Cause{Code: code}
	for i, arg := range args {
		s.cause.Args[i] = fmt.Sprint(arg)
	}
}

// stop sends the postmaster a shutdown signal, and schedules a kill at killAt unless an earlier kill is scheduled.
// killAt may be nil.
func (s *sentinel) stop(sig unix.Signal, killAt *Stamp) {
	s.phase = stopping
	if err := s.pm.signal(sig); err != nil {
		s.log.Error("could not send the shutdown signal to the postmaster", "error", err)
	}
	if now := Clock(); killAt != nil && (s.killAt == nil || killAt.Until(now) < s.killAt.Until(now)) {
		s.killAt = killAt
	}
}

func (s *sentinel) startKill(reason string) {
	if s.phase == killing {
		return
	}
	s.phase = killing
	s.reason = reason
	s.killBackoff = minBackoff
	s.killSince = Clock()
	s.slowKillLogged = false
	if !s.pm.adopted() && s.exit == nil {
		if err := s.pm.signal(unix.SIGKILL); err != nil {
			s.log.Error("could not kill the postmaster", "error", err)
		}
	}
}

// killPass sends SIGKILL to the remaining processes, and completes the stop if none is left.
func (s *sentinel) killPass(now Stamp) {
	left, err := s.killOnce(s.maySpareCollector(now))
	if err != nil {
		s.log.Error("kill", "error", err)
	}
	if left == 0 && s.exit != nil {
		s.onAllProcessesGone()
		return
	}
	s.killBackoff = min(2*s.killBackoff, maxBackoff)
	if !s.slowKillLogged && now.Until(s.killSince) > slowKillThreshold {
		s.slowKillLogged = true
		s.log.Error("PostgreSQL processes are still running after SIGKILL", "left", left)
	}
}

// onAllProcessesGone resets the sentinel to idle, disarms the watchdog, notifies the agent and answers the waiting stop
// and kill requests.
func (s *sentinel) onAllProcessesGone() {
	s.log.Info("PostgreSQL exited", "postmaster", s.pm.pid, "code", s.exit.Code, "signal", s.exit.Signal, "fenced",
		s.exit.Fenced, "reason", s.exit.Reason)
	if s.pm.adopted() {
		_ = unix.Close(s.pm.pidfd)
	}
	s.lastExit = s.exit
	s.exit = nil
	s.pm = nil
	s.phase = idle
	s.killAt = nil
	s.reason = ""
	s.fenced = false
	s.promotionSignalled = false
	s.guard.forgetServer()
	s.watchdog.disarm(Clock())
	s.sendEvent(Exited, s.lastExit.Reason)
	st := s.status()
	for _, w := range s.waiters {
		w.c.send(Response{ID: w.id, Status: &st})
	}
	s.waiters = nil
}

// sleepDuration returns how long the event loop may sleep, and false if the loop needs no timer.
func (s *sentinel) sleepDuration(now Stamp) (time.Duration, bool) {
	end, _ := s.guard.stopDeadline(now)
	untilPing, pingDue := s.watchdog.nextPing(now, end)
	switch s.phase {
	case idle:
		return untilPing, pingDue
	case killing:
		return s.killBackoff, true
	}
	d := time.Duration(1<<63 - 1)
	if pingDue {
		d = untilPing
	}
	if at, ok := s.nextStopTime(now); ok {
		d = min(d, s.nextWakeup(at.Until(now)))
	}
	if !s.guard.primary {
		d = min(d, s.nextRoleCheck.Until(now))
	}
	return d, true
}
