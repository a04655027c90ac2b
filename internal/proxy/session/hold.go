package session

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/proxy/wire"
)

const (
	// These constants limit the concurrent moves of idle sessions, and of sessions with a waiting query.
	idleSlots, waitingSlots = 2, 8
	// probeSlots limits the concurrent probes. Hundreds of running backends would starve the primary's agent.
	probeSlots  = 16
	maxSlotTime = time.Second
)

// These obstacles apply to a session that a hold has not parked.
const (
	BusyObstacle      Obstacle = "it is in a transaction or a query"
	LockObstacle      Obstacle = "another session has locked an object that it uses"
	SlowProbeObstacle Obstacle = "its state could not be read in time"
)

// Phase says what a hold is doing with a session.
type Phase int

// These are the phases. In all but Running, the client's messages wait.
const (
	Running Phase = iota
	Probing       // The proxy is reading the state.
	Parked        // The session is ready to move.
	Moving
)

// Hold parks the sessions of one primary.
type Hold struct {
	// Operation is the ID of the switchover or restart. If it is empty, sessions only report their obstacles.
	Operation string
	// Context ends when the sessions are released.
	Context context.Context
	// ReadsAhead makes a session continue as soon as its state is saved for the operation. See Session.ReadAhead.
	ReadsAhead bool
	// Estimates, if set with ReadsAhead, is for sessions in use. They must not wait for a search of the database's
	// functions, so the pause reads them again. See Session.Estimate.
	Estimates bool
	// ClosesUntil, if set with ReadsAhead, makes a session also close its backend. It ends with the operation.
	ClosesUntil context.Context
	// OnlyPauses parks sessions whose server stays, so their state is not read.
	OnlyPauses bool
	// Detaches marks the hold of Session.Detach. With KeepsPosition, the session continues only on a server that has
	// replayed all that its last one had.
	Detaches, KeepsPosition bool

	names                               nameCache
	probeSlots, idleSlots, waitingSlots chan struct{}
}

// NewHold returns a hold that lasts until ctx ends. The listed custom parameters move even if no SQL names them.
func NewHold(ctx context.Context, operation string, customParameters []string) *Hold {
	return &Hold{
		Operation: operation, Context: ctx, names: nameCache{configured: customParameters},
		probeSlots: make(chan struct{}, probeSlots),
		idleSlots:  make(chan struct{}, idleSlots), waitingSlots: make(chan struct{}, waitingSlots),
	}
}

// Status is a snapshot of a session during a hold.
type Status struct {
	Phase           Phase
	IsHeld          bool          // A hold applies, and has found no obstacle.
	BusyFor         time.Duration // 0 if the session is idle
	Obstacle        Obstacle
	MovingFor       string // in the phase Moving, the ID of the switchover or restart
	HasFailedToMove bool   // A switchover or restart has ended the session, because of Obstacle.
	IsLoggingIn     bool
	IsClientWaiting bool   // The hold delays a message of the client.
	PID             uint32 // of the current backend
	// LoginFailure is set if the server has refused the session after the authentication, for example with NOLOGIN.
	LoginFailure *pgconn.PgError
}

// Status returns the session's status.
func (s *Session) Status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	status := Status{
		Phase: s.phase, IsHeld: s.hold != nil, IsClientWaiting: s.hasDelayedMessage, LoginFailure: s.loginFailure,
	}
	if s.phase == Parked && s.parkedBy != s.hold { // The session is about to leave an earlier hold.
		status.Phase = Probing
	}
	if s.phase == Moving {
		status.MovingFor = s.parkedBy.Operation
	}
	status.IsLoggingIn, status.HasFailedToMove = s.server.Conn == nil, s.moveFailure != ""
	status.Obstacle = cmp.Or(s.moveFailure, s.obstacle)
	if !s.progress.isIdle() || s.isSending || s.hold != nil && s.isWritingToClient.Load() {
		status.BusyFor = time.Since(s.busySince)
	}
	status.PID = s.backendPID()
	return status
}

// SetHold parks the session as soon as it is idle. A nil hold releases it.
func (s *Session) SetHold(h *Hold) {
	s.update(func() {
		s.hold = h
		s.assignedHold = h
		s.obstacle = ""
		s.isHeld.Store(h != nil)
	})
}

// IdleFor returns the time since the session's last transaction began, or 0 if the session is busy.
func (s *Session) IdleFor() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.progress.isIdle() {
		return 0
	}
	return time.Since(s.busySince)
}

// isInSwitchover reports whether the session is held, or was let go because of an obstacle. The caller holds s.mu.
func (s *Session) isInSwitchover() bool {
	return s.assignedHold != nil && s.assignedHold.Operation != "" && !s.assignedHold.OnlyPauses
}

// tryPark returns the hold that has just parked the session, or nil.
func (s *Session) tryPark() *Hold {
	if !s.isHeld.Load() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hold == nil || !s.progress.isIdle() || s.isSending || s.isCancelling {
		return nil
	}
	s.phase, s.parkedBy = Probing, s.hold
	return s.hold
}

// parkUntilReleasedOrMoved returns when the session can continue, with the same server or with the next one.
func (s *Session) parkUntilReleasedOrMoved(ctx context.Context, h *Hold, route Route) error {
	if h.OnlyPauses {
		return s.pause(h)
	}
	saved, err := s.probe(h)
	if err == nil && h.Detaches {
		err = s.closeBackend(h, saved)
	}
	reason, hasObstacle := errors.AsType[Obstacle](err)
	if h.Operation != "" {
		s.recordRead(h, saved, err)
	}
	if err == nil && h.ClosesUntil != nil {
		err = s.closeUntilNeeded(ctx, h, saved, route)
	}
	if err == nil && h.Operation != "" && !h.ReadsAhead {
		s.update(func() { s.phase = Parked })
		err = s.awaitRelease(h)
		if err != nil && mayBeShutdown(err) && route.IsStopping(ctx) {
			err = s.move(ctx, h, saved, route)
		}
	}
	if err != nil && !hasObstacle {
		return err
	}
	s.update(func() {
		s.phase = Running
		if s.hold == h {
			s.hold, s.obstacle = nil, reason
			s.isHeld.Store(false)
		}
	})
	return nil
}

// pause keeps the client's messages waiting until the hold ends.
func (s *Session) pause(h *Hold) error {
	s.update(func() { s.phase = Parked })
	err := s.awaitRelease(h)
	s.update(func() {
		s.phase = Running
		if s.hold == h {
			s.hold = nil
			s.isHeld.Store(false)
		}
	})
	return err
}

// mayBeShutdown reports whether the error of a server's connection may result from the server's shutdown.
func mayBeShutdown(err error) bool {
	failure, isFromServer := errors.AsType[*pgconn.PgError](err)
	return !isFromServer || failure.Code == stateAdminShutdown
}

func (s *Session) currentBackend() backend {
	return backend{in: s.fromServer, out: s.server, onAsync: s.forwardAsync}
}

func (s *Session) probe(h *Hold) (saved state, err error) {
	b, parkedAt := s.currentBackend(), time.Now()
	if err := s.toClient.Flush(); err != nil { // A client that does not read must not keep a slot.
		return saved, err
	}
	if earlier := s.saved.Load(); earlier != nil && earlier.operation == h.Operation {
		return *earlier, nil
	}
	select {
	case h.probeSlots <- struct{}{}:
		defer newSlotReleaser(h.probeSlots)()
	case <-h.Context.Done():
		return saved, SlowProbeObstacle
	}
	if s.observed.Parameters.IsIncomplete {
		return saved, Obstacle("it " + unknownName)
	}
	names, guesses := slices.Clone(h.names.configured), []string(nil)
	if !h.Estimates {
		names, guesses, err = h.names.get(h.Context, b, nameKey{s.database, s.user}, s.lastReadyAt, parkedAt)
	}
	if err != nil {
		return saved, err
	}
	saved, err = readState(b, &s.observed, names, guesses)
	if err == nil {
		saved.reuseDescriptions(s.getPreparedState(h))
		err = saved.describeStatements(b, s.progress.isUnnamedUnknown || s.observed.IsUnnamedTooLong)
	}
	if err == nil && h.Operation == "" {
		err = saved.parseStatementsAgain(b)
	}
	return saved, err
}

// newSlotReleaser returns the function that frees a slot. After maxSlotTime the slot is freed anyway, so that a slow
// session cannot keep the others waiting.
func newSlotReleaser(slots chan struct{}) (free func()) {
	free = sync.OnceFunc(func() { <-slots })
	time.AfterFunc(maxSlotTime, free)
	return free
}

// awaitRelease returns nil when the hold ends, and an error if the backend ends first.
func (s *Session) awaitRelease(h *Hold) error {
	for h.Context.Err() == nil {
		if _, err := s.peekServerHeader(); errors.Is(err, errWoken) {
			continue
		} else if err != nil {
			return err
		}
		m, err := wire.Read(s.fromServer, maxExaminedSize)
		if err != nil {
			return err
		}
		if m.Type() == 'E' {
			return m.AsError()
		}
		if err := s.forwardAsync(m); err != nil {
			return err
		}
	}
	return nil
}

// forwardAsync forwards a message that the server sends of its own accord during a hold.
func (s *Session) forwardAsync(m wire.Message) error {
	err := s.recordResponse(m)
	if err == nil {
		_, err = s.toClient.Write(m)
	}
	return err
}
