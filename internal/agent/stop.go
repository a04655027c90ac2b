package agent

import (
	"context"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// These timeouts limit each stage of a primary's planned shutdown, because clients are waiting.
const (
	beforeStopHookTimeout = 5 * time.Second
	shutdownPollInterval  = 250 * time.Millisecond
	// consumerGrace is how long the walsenders that serve no member may take to finish.
	consumerGrace = 100 * time.Millisecond
	// senderGrace is how long walsenders may wait for their standbys to confirm the shutdown checkpoint.
	senderGrace = time.Second
	// senderTimeout is when walsenders are terminated if the backends have exited, but the shutdown checkpoint has not
	// begun yet. A walsender may be what blocks the checkpoint.
	senderTimeout = 3 * time.Second
	// fastShutdownTimeout is the time after which the shutdown becomes immediate.
	fastShutdownTimeout = 5 * time.Second
	// backendExitInterval is for how long the exit of a backend shows that a shutdown advances.
	backendExitInterval = 2 * time.Second
	// siteLinkGrace extends the limits for walsenders and for the shutdown in a site switchover. A shutdown ends a WAL
	// segment, and the whole segment crosses the link before the checkpoint record does.
	siteLinkGrace = 10 * time.Second
)

// lateFenceTimeout is how long the sentinel gets to stop a primary whose lease deadline has passed. It is well below
// the half second between a lease's deadline and the earliest grant of the next lease.
const lateFenceTimeout = 100 * time.Millisecond

// stopper stops PostgreSQL.
type stopper struct {
	*env
	pg                  ShutdownReader
	terminateWALSenders func(context.Context) error // terminates every walsender
	terminateConsumers  func(ctx context.Context, pids []int) error
	repair              func(context.Context) error // restores the login of Matriarch's superusers
	hooks               Hooks
	converter           Converter
	stopsInProgress     atomic.Int32
}

// stop shuts PostgreSQL down, and returns when the sentinel has seen its last process exit.
func (s *stopper) stop(ctx context.Context, immediate bool) error {
	s.stopsInProgress.Add(1)
	defer s.stopsInProgress.Add(-1)
	return s.sentinel.finishCommand(ctx, "could not stop PostgreSQL", s.sentinel.Stop(ctx, immediate))
}

// statusUnlessStopping returns the sentinel's status for the health check. While the agent stops or suspends
// PostgreSQL, the status shows no postmaster, because a server that refuses sessions for that reason is not unhealthy.
func (s *stopper) statusUnlessStopping() decide.Sentinel {
	status := s.sentinel.status()
	if (s.stopsInProgress.Load() > 0 || s.isSuspended.Load()) && !status.ChildrenRemain {
		status.Postmaster = 0
	}
	return status
}

func (s *stopper) stopImmediately(ctx context.Context) error { return s.stop(ctx, true) }

// stopAfterHook runs the operator's hook, and then shuts PostgreSQL down cleanly.
func (s *stopper) stopAfterHook(ctx context.Context) error {
	s.runBeforeStopHook(ctx)
	return s.stop(ctx, false)
}

// stopUnplanned shuts PostgreSQL down cleanly. It skips the hook on a primary, because no hook may delay fencing.
func (s *stopper) stopUnplanned(ctx context.Context) error {
	if s.sentinel.status().Primary {
		return s.stop(ctx, false)
	}
	return s.stopAfterHook(ctx)
}

func (s *stopper) runBeforeStopHook(ctx context.Context) {
	role := fsm.RoleStandby
	switch status := s.sentinel.status(); {
	case status.Postmaster == 0:
		return
	case status.Primary:
		role = fsm.RolePrimary
	}
	s.hooks.BeforeStop(ctx, s.control.topology(s.control.State()), role)
}

// fenceAfterDeadline stops a server that has outlived its lease. The sentinel may have frozen a moment ago, so the
// server is killed if the sentinel does not stop it in time.
func (s *stopper) fenceAfterDeadline(ctx context.Context) error {
	stopCtx, cancel := context.WithTimeout(ctx, lateFenceTimeout)
	defer cancel()
	if err := s.stopImmediately(stopCtx); err == nil || ctx.Err() != nil {
		return err
	}
	return s.killAll(ctx)
}

func (s *stopper) killAll(ctx context.Context) error {
	return s.sentinel.finishCommand(ctx, "could not kill PostgreSQL and start a new sentinel",
		s.sentinel.KillAndReplace(ctx))
}

// walSenders has the PIDs of the walsenders that a planned shutdown treats differently from the others.
type walSenders struct {
	consumers []int // These serve no member.
	candidate int   // This one serves the candidate of a switchover. It is 0 in other shutdowns.
}

// stepDown shuts a primary down cleanly, so that its standbys receive all WAL up to the shutdown checkpoint. A shutdown
// that still advances gets checkpointLimit in addition to fastShutdownTimeout.
func (s *stopper) stepDown(ctx context.Context, senders walSenders, checkpointLimit time.Duration) error {
	hookCtx, cancelHook := context.WithTimeout(ctx, beforeStopHookTimeout)
	s.runBeforeStopHook(hookCtx)
	cancelHook()
	if state := s.control.State(); state.Cluster.Upgrade.StopsGroup(s.control.group(state).ID) {
		s.stopsInProgress.Add(1) // The server already refuses sessions.
		defer s.stopsInProgress.Add(-1)
		s.converter.DrainSlots(ctx, state)
	}
	sendersCtx, cancelSenders := context.WithCancel(ctx)
	defer cancelSenders()
	go s.terminateSlowConsumers(sendersCtx, senders.consumers)
	backends := &backendWatch{list: s.pg.ListBackends}
	go s.terminateSlowSenders(sendersCtx, backends, senders.candidate)
	fastCtx, cancel := context.WithTimeout(ctx, fastShutdownTimeout+s.linkGrace())
	defer cancel()
	if err := s.stop(fastCtx, false); err == nil || fastCtx.Err() == nil || ctx.Err() != nil {
		return err
	}
	if s.awaitCleanShutdown(ctx, backends, checkpointLimit) {
		return nil
	}
	return s.stopImmediately(ctx)
}

func (s *stopper) linkGrace() time.Duration {
	if s.control.State().Cluster.Sites.Moving {
		return siteLinkGrace
	}
	return 0
}

// backendWatch follows the exits of a stopping primary's backends.
type backendWatch struct {
	list     func() []int
	left     map[int]bool // nil until the first poll
	lastExit atomic.Pointer[time.Time]
	// isSending means that the shutdown waits for a candidate that is still receiving the last WAL.
	isSending atomic.Bool
}

// poll reports whether backends are left, or were at the previous poll. It ignores the processes that have started
// after the first poll, because they only refuse connections.
func (w *backendWatch) poll() (wereLeft bool) {
	left := map[int]bool{}
	for _, pid := range w.list() {
		if w.left == nil || w.left[pid] {
			left[pid] = true
		}
	}
	if len(left) < len(w.left) {
		w.lastExit.Store(new(time.Now()))
	}
	wereLeft = len(left)+len(w.left) > 0
	w.left = left
	return wereLeft
}

func (w *backendWatch) hasSeenRecentExit() bool {
	at := w.lastExit.Load()
	return at != nil && time.Since(*at) < backendExitInterval
}

// awaitCleanShutdown gives a primary more time if its backends are exiting, if it is writing its shutdown checkpoint,
// or if there is no Raft leader to elect another primary. An immediate shutdown would empty the unlogged tables, or
// make a rewind necessary. It reports whether PostgreSQL has stopped.
func (s *stopper) awaitCleanShutdown(ctx context.Context, backends *backendWatch, limit time.Duration) bool {
	silence := s.control.SinceLeaderContact()
	hasLeader := silence >= 0 && silence < decide.AliveWithin
	if hasLeader && !backends.hasSeenRecentExit() && !backends.isSending.Load() && !s.pg.WritesShutdownCheckpoint(ctx) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return s.stop(ctx, false) == nil
}

// terminateSlowConsumers terminates the listed walsenders unless they finish promptly. PostgreSQL writes the shutdown
// checkpoint only after every logical consumer has confirmed all WAL, which some consumers never do. A consumer loses
// nothing, because it resumes at the position that it last confirmed.
func (s *stopper) terminateSlowConsumers(ctx context.Context, pids []int) {
	if len(pids) == 0 || !poll.Sleep(ctx, consumerGrace) {
		return
	}
	if err := s.terminateConsumers(ctx, pids); err != nil && ctx.Err() == nil {
		s.log.Warn("could not terminate the WAL consumers that delay the shutdown", "error", err)
	}
}

// terminateSlowSenders terminates the walsenders that delay a shutdown. It first waits for the shutdown checkpoint,
// which is slow on a busy host. If the standbys missed the checkpoint record, the former primary would have to be
// rewound.
func (s *stopper) terminateSlowSenders(ctx context.Context, backends *backendWatch, candidate int) {
	deadline := time.Now().Add(senderTimeout + s.linkGrace())
	isWriting := false // No walsender blocks a checkpoint that has begun.
	for (isWriting || time.Now().Before(deadline)) && poll.Sleep(ctx, shutdownPollInterval) {
		// No walsender delays a backend's exit.
		if graceEnd := time.Now().Add(senderGrace); backends.poll() && graceEnd.After(deadline) {
			deadline = graceEnd
		}
		isWriting = !time.Now().Before(deadline) && s.pg.WritesShutdownCheckpoint(ctx)
		if _, _, isWritten, err := s.pg.ReadShutdownState(ctx); err == nil && isWritten {
			backends.isSending.Store(candidate != 0)
			s.awaitLastWAL(ctx, candidate)
			backends.isSending.Store(false)
			break
		}
	}
	if ctx.Err() != nil {
		return
	}
	if err := s.terminateWALSenders(ctx); err != nil && ctx.Err() == nil {
		s.log.Warn("could not terminate the walsenders that delay the shutdown", "error", err)
	}
}

// awaitLastWAL gives the standbys time to confirm the shutdown checkpoint. It waits for as long as the candidate's
// walsender works, because the shutdown has ended a WAL segment, and all of that segment precedes the checkpoint.
func (s *stopper) awaitLastWAL(ctx context.Context, candidate int) {
	for grace := senderGrace + s.linkGrace(); ; grace = senderGrace {
		before := s.pg.CountWakeups(candidate)
		if !poll.Sleep(ctx, grace) {
			return
		}
		if now := s.pg.CountWakeups(candidate); now == 0 || now == before {
			return
		}
	}
}

// repairRoles restores the login of Matriarch's superuser roles on the group's last primary, and stops the server to do
// so. The repair writes WAL. repairRoles therefore first confirms that no other node has become primary since
// lastEpoch.
func (s *stopper) repairRoles(ctx context.Context, t Topology, lastEpoch fsm.Epoch) error {
	if err := s.control.confirmDecision(ctx, t.Group.ID, func(_ *fsm.State, g fsm.Group) bool {
		last, _ := g.LastGrant()
		return !g.HasHolder() && last.Epoch == lastEpoch
	}); err != nil {
		return err
	}
	if err := s.stop(ctx, false); err != nil {
		return err
	}
	return s.repair(ctx)
}
