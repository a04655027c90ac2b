package fence

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// handleRequest executes one client request and sends the response. It runs in the sentinel's event loop.
func (s *sentinel) handleRequest(in incoming) {
	if in.ended {
		if s.agent == in.c {
			s.agent = nil
			s.log.Info("Matriarch disconnected from the sentinel (fencing process), which continues to run")
		}
		return
	}
	r := in.req
	open := r.Op == OpHello || r.Op == OpPing || r.Op == OpStatus
	if !open && in.c != s.agent {
		s.reply(in, nil, refuse(ErrHello, "the sentinel (fencing process) refused request %q: another Matriarch "+
			"process has taken control of it, or the handshake is missing", r.Op))
		return
	}
	switch r.Op {
	case OpHello:
		s.handleHello(in)
	case OpPing:
		in.c.send(Response{ID: r.ID})
	case OpStatus:
		st := s.status()
		s.reply(in, &st, nil)
	case OpDeadline:
		s.reply(in, nil, s.setDeadline(r.Deadline))
	case OpStart:
		s.replyStatus(in, s.start(r.Start))
	case OpPromote:
		s.replyStatus(in, s.promote(r.Epoch))
	case OpAdopt:
		s.replyStatus(in, s.adopt(r.Adopt))
	case OpStop:
		s.replyAfterExit(in, s.requestStop(r.Stop))
	case OpWatchdog:
		s.replyStatus(in, s.setWatchdog(r.Watchdog))
	case OpRetireEpoch:
		s.replyStatus(in, s.retireEpoch(r.Epoch))
	case OpSuspendFencing:
		s.suspendFencing()
		s.replyStatus(in, nil)
	case OpResumeFencing:
		s.replyStatus(in, s.resumeFencing(r.Deadline))
	case OpShutdown:
		s.reply(in, nil, s.shutdown())
	default:
		s.reply(in, nil, refuse(ErrUnsupported, "the running sentinel (fencing process, version %s) does not support "+
			"request %q",
			s.cfg.Version, r.Op))
	}
}

// reply sends a result or a refusal.
func (s *sentinel) reply(in incoming, st *Status, err error) {
	resp := Response{ID: in.req.ID, Status: st}
	if err != nil {
		resp.Status = nil
		resp.Code = ErrFailed
		resp.Error = err.Error()
		if e, ok := errors.AsType[*Error](err); ok {
			resp.Code = e.Code
		}
		s.log.Info("the sentinel (fencing process) refused Matriarch's request; the operation was not performed",
			"op", string(in.req.Op), "code", string(resp.Code), "error", resp.Error)
	}
	in.c.send(resp)
}

func (s *sentinel) replyStatus(in incoming, err error) {
	st := s.status()
	s.reply(in, &st, err)
}

// replyAfterExit defers the response until all PostgreSQL processes have exited. An error is sent at once.
func (s *sentinel) replyAfterExit(in incoming, err error) {
	if err != nil || s.phase == idle {
		s.replyStatus(in, err)
		return
	}
	s.waiters = append(s.waiters, waiter{c: in.c, id: in.req.ID})
}

// handleHello registers the requesting connection as the agent's, and closes the previous agent's connection.
func (s *sentinel) handleHello(in incoming) {
	if s.agent != nil && s.agent != in.c {
		s.agent.send(Event{Kind: Superseded, Reason: "another agent connected"})
		s.agent.closeAfterFlush()
	}
	s.agent = in.c
	s.log.Info("Matriarch connected to the sentinel (fencing process)")
	st := s.status()
	in.c.send(Response{ID: in.req.ID, Version: s.cfg.Version, Status: &st})
}

func (s *sentinel) sendEvent(k Kind, reason string) {
	if s.agent == nil {
		return
	}
	st := s.status()
	s.agent.send(Event{Kind: k, Reason: reason, Status: &st})
}

func (s *sentinel) status() Status {
	if s.guard.bound.Epoch.IsZero() { // Nothing may delay the fencing of a primary.
		s.watchdog.testIfDue(Clock())
	}
	st := Status{
		Instance: s.guard.instance, SentinelPID: os.Getpid(), Role: RoleNone, Epoch: s.guard.bound.Epoch,
		Deadline: s.guard.reportedDeadline(), LastExit: s.lastExit,
		Watchdog: s.watchdog.status(Clock()), FencingSuspended: s.guard.suspended,
	}
	if s.pm == nil {
		return st
	}
	st.Role = RoleStandby
	if s.guard.primary {
		st.Role = RolePrimary
	}
	st.StartedAt = s.pm.started.UTC()
	st.Adopted = s.pm.adopted()
	st.ProcessCount = 1
	if s.exit == nil {
		st.Postmaster = s.pm.pid
		st.ProcessCount += countChildren(s.pm.pid)
	}
	return st
}

// countChildren returns the number of children of a single-threaded process, with one read of /proc. It returns 0 if
// the kernel does not provide that file.
func countChildren(pid int) int {
	b, err := os.ReadFile(procPath(pid, filepath.Join("task", strconv.Itoa(pid), "children")))
	if err != nil {
		return 0
	}
	return len(strings.Fields(string(b)))
}

func (s *sentinel) setDeadline(d *Deadline) error {
	if d == nil {
		return refuse(ErrInvalid, "internal error: the request contains no lease deadline")
	}
	return s.guard.acceptDeadline(*d, Clock())
}

func (s *sentinel) start(r *StartRequest) error {
	if r == nil {
		return refuse(ErrInvalid, "internal error: the start request has no arguments")
	}
	if s.phase != idle {
		return refuse(ErrRunning, "PostgreSQL is already running (pid %d): stop it first", s.pm.pid)
	}
	pm, err := spawn(*r)
	if err != nil {
		return err
	}
	s.beginSupervising(pm)
	s.log.Info("server started as standby", "postmaster", pm.pid, "dir", pm.dir)
	return nil
}

// beginSupervising resets the sentinel's state for a postmaster that was just started or adopted.
func (s *sentinel) beginSupervising(pm *postmaster) {
	s.pm = pm
	s.phase = running
	s.childless = false
	s.promotionSignalled = false
	s.nextRoleCheck = Clock().Add(rolePoll)
}

func (s *sentinel) adopt(r *AdoptRequest) error {
	if r == nil {
		return refuse(ErrInvalid, "internal error: the adopt request has no arguments")
	}
	if s.phase != idle {
		return refuse(ErrRunning, "the sentinel (fencing process) already supervises a PostgreSQL server (pid %d)",
			s.pm.pid)
	}
	pm, err := adopt(*r)
	if err != nil {
		return err
	}
	grace := time.Duration(r.GraceMS) * time.Millisecond
	if err := s.guard.adopt(!isStandby(pm.as, pm.dir), r.Epoch, grace, Clock()); err != nil {
		_ = unix.Close(pm.pidfd)
		return err
	}
	if err := s.armWatchdog(); err != nil {
		s.guard.forgetServer()
		_ = unix.Close(pm.pidfd)
		return err
	}
	pm.watchForExit()
	s.beginSupervising(pm)
	s.log.Info("sentinel (fencing process) now supervises an already running PostgreSQL server",
		"postmaster", pm.pid, "dir", pm.dir, "primary", s.guard.primary)
	return nil
}

// promote schedules the promotion under epoch e. The event loop signals the postmaster as soon as the postmaster can
// handle the signal. The event RoleChange reports the completion.
func (s *sentinel) promote(e *Epoch) error {
	if e == nil {
		return refuse(ErrInvalid, "internal error: the promotion request has no epoch")
	}
	if s.phase != running {
		return refuse(ErrNotRunning, "cannot promote: PostgreSQL is not running or is shutting down")
	}
	if !s.guard.primary && !isStandby(s.pm.as, s.pm.dir) {
		s.guard.primary = true // The server was promoted externally since the last check.
	}
	again, err := s.guard.bindToEpoch(*e, Clock())
	if err != nil || s.guard.primary {
		return err
	}
	if err := s.armWatchdog(); err != nil {
		if !again { // A promotion that is already in progress will complete, so it keeps its deadline.
			s.guard.forgetServer()
		}
		return err
	}
	if !again {
		s.log.Info("promotion requested", "postmaster", s.pm.pid, "epoch", e.String())
	}
	s.promotionSignalled, s.nextRoleCheck = false, Clock()
	return nil
}

// armWatchdog arms the kernel watchdog if the server has a deadline.
func (s *sentinel) armWatchdog() error {
	now := Clock()
	end, armed := s.guard.stopDeadline(now)
	if !armed {
		return nil
	}
	return s.watchdog.arm(now, end)
}

func (s *sentinel) setWatchdog(r *WatchdogRequest) error {
	if r == nil || !filepath.IsAbs(r.Device) ||
		(r.Mode != WatchdogOff && r.Mode != WatchdogAutomatic && r.Mode != WatchdogRequired) {
		return refuse(ErrInvalid, "internal error: the watchdog request needs a mode (off, automatic or required) "+
			"and the absolute path of the device")
	}
	if s.watchdog.dev == nil {
		s.watchdog.problem, s.watchdog.isTested = "", false // A new configuration clears the last failure.
	}
	s.watchdog.WatchdogRequest = *r
	return nil
}

func (s *sentinel) retireEpoch(e *Epoch) error {
	if e == nil {
		return refuse(ErrInvalid, "internal error: the request to retire an epoch has no epoch")
	}
	return s.guard.retireEpoch(*e)
}

func (s *sentinel) suspendFencing() {
	if !s.guard.suspended {
		s.log.Info("fencing suspended: a primary on this node will not be stopped when its lease expires")
	}
	s.guard.suspendFencing()
	s.watchdog.disarm(Clock())
}

func (s *sentinel) resumeFencing(d *Deadline) error {
	now := Clock()
	if s.pm != nil && !s.guard.primary && !isStandby(s.pm.as, s.pm.dir) {
		s.guard.primary = true
	}
	if err := s.guard.resumeFencing(d, now); err != nil {
		return err
	}
	s.log.Info("fencing resumed: a primary on this node will be stopped if its lease expires")
	if d != nil && s.guard.primary {
		_ = s.armWatchdog() // Status reports a failure. Stopping a running primary because of it would be worse.
	}
	return nil
}

func (s *sentinel) requestStop(r *StopRequest) error {
	if r == nil || r.TimeoutMS < 0 || (r.Mode != Fast && r.Mode != Immediate) {
		return refuse(ErrInvalid, "internal error: the stop request needs a mode (fast or immediate) and a timeout "+
			"that is not negative")
	}
	if s.phase == idle || s.phase == killing {
		return nil
	}
	sig := unix.SIGINT
	if r.Mode == Immediate {
		sig = unix.SIGQUIT
	}
	var killAt *Stamp
	if r.TimeoutMS > 0 {
		end := Clock().Add(time.Duration(r.TimeoutMS) * time.Millisecond)
		killAt = &end
	}
	if !s.fenced {
		s.setReason("shut_down", "Matriarch stopped PostgreSQL (%s shutdown)", r.Mode)
	}
	s.log.Info("stopping PostgreSQL", "postmaster", s.pm.pid, "mode", string(r.Mode), "timeout_ms", r.TimeoutMS)
	s.stop(sig, killAt)
	return nil
}

func (s *sentinel) shutdown() error {
	if s.phase != idle {
		return refuse(ErrRunning, "cannot shut down the sentinel (fencing process) while PostgreSQL is running (pid "+
			"%d): stop PostgreSQL first", s.pm.pid)
	}
	s.exiting = true
	return nil
}
