package session

import (
	"context"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/proxy/wire"
)

const (
	// These many sessions move at a time. Sessions whose clients are waiting have additional slots.
	idleSlots, waitingSlots = 2, 8
	// moveTimeout limits the login and the restore of one session.
	moveTimeout = 20 * time.Second
)

// BusyObstacle is the obstacle of a session that has not become idle.
const BusyObstacle = "it is in a transaction or a query"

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

	databaseNames           sync.Map // maps a user and a database to their *sharedNames
	idleSlots, waitingSlots chan struct{}
}

// NewHold returns a hold that lasts until ctx ends.
func NewHold(ctx context.Context, operation string) *Hold {
	return &Hold{
		Operation: operation, Context: ctx,
		idleSlots: make(chan struct{}, idleSlots), waitingSlots: make(chan struct{}, waitingSlots),
	}
}

// sharedNames is the result of readDatabaseNames, which only the first session has to run.
type sharedNames struct {
	sync.Mutex
	names  []string
	isRead bool
}

// Status is a snapshot of a session during a hold.
type Status struct {
	Phase           Phase
	IsHeld          bool          // The hold has not let the session go.
	BusyFor         time.Duration // 0 if the session is idle
	Obstacle        string
	IsClientWaiting bool   // The hold delays a message of the client.
	PID             uint32 // of the current backend
}

// Status returns the session's status.
func (s *Session) Status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	status := Status{Phase: s.phase, IsHeld: s.hold != nil, Obstacle: s.obstacle, IsClientWaiting: s.hasDelayedMessage}
	if s.phase == Parked && s.parkedBy != s.hold { // The session is about to leave an earlier hold.
		status.Phase = Probing
	}
	if !s.progress.isIdle() {
		status.BusyFor = time.Since(s.busySince)
	}
	if len(s.serverKey) >= 4 {
		status.PID = binary.BigEndian.Uint32(s.serverKey)
	}
	return status
}

// SetHold parks the session as soon as it is idle. A nil hold releases it.
func (s *Session) SetHold(h *Hold) {
	s.update(func() {
		s.hold, s.lastHold, s.obstacle = h, h, ""
		s.isHeld.Store(h != nil)
	})
}

// isInSwitchover reports whether the session is held, or was let go because of an obstacle. The caller holds s.mu.
func (s *Session) isInSwitchover() bool { return s.lastHold != nil && s.lastHold.Operation != "" }

// tryPark returns the hold that has just parked the session, or nil.
func (s *Session) tryPark() *Hold {
	if !s.isHeld.Load() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hold == nil || !s.progress.isIdle() || s.isSending || s.cancels > 0 {
		return nil
	}
	s.phase, s.parkedBy = Probing, s.hold
	return s.hold
}

// waitOutHold returns when the session can continue, with the same server or with the next one.
func (s *Session) waitOutHold(ctx context.Context, h *Hold, route Route) error {
	saved, err := s.probe(h)
	reason, hasObstacle := errors.AsType[obstacle](err)
	if err == nil && h.Operation != "" {
		s.update(func() { s.phase = Parked })
		if err = s.awaitRelease(h); err != nil && isShutdown(err) && route.IsStopping(ctx) {
			err = s.move(ctx, h, saved, route)
		}
	}
	if err != nil && !hasObstacle {
		return err
	}
	s.update(func() {
		if s.phase = Running; s.hold == h {
			s.hold, s.obstacle = nil, string(reason)
			s.isHeld.Store(false)
		}
	})
	return nil
}

// isShutdown reports whether the error of a server's connection may result from the server's shutdown.
func isShutdown(err error) bool {
	failure, isFromServer := errors.AsType[*pgconn.PgError](err)
	return !isFromServer || failure.Code == stateAdminShutdown
}

func (s *Session) probe(h *Hold) (saved state, err error) {
	b := backend{s.fromServer, s.server, func(m wire.Message) error { _, err := s.toClient.Write(m); return err }}
	entry, _ := h.databaseNames.LoadOrStore([2]string{s.user, s.database}, &sharedNames{})
	shared := entry.(*sharedNames)
	if err := s.toClient.Flush(); err != nil { // A client that does not read must not block the others.
		return saved, err
	}
	shared.Lock()
	if !shared.isRead {
		shared.names, err = readDatabaseNames(b)
		shared.isRead = err == nil
	}
	names := shared.names
	if shared.Unlock(); err != nil {
		return saved, err
	}
	return readState(b, &s.requests, names, s.progress.isUnnamedInDoubt)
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
		if _, err := s.toClient.Write(m); err != nil {
			return err
		}
	}
	return nil
}

// move continues the session on the primary that results from the hold's operation.
func (s *Session) move(ctx context.Context, h *Hold, saved state, route Route) error {
	s.update(func() { s.phase = Moving })
	waitCtx, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	defer context.AfterFunc(h.Context, stopWaiting)()
	if err := route.AwaitSuccessor(waitCtx, h.Operation); err != nil {
		return err
	}
	slots := h.idleSlots
	select {
	case slots <- struct{}{}:
	case <-s.clientIsWaiting:
		slots = h.waitingSlots
		slots <- struct{}{}
	}
	// A slow session gives up its slot early, so that it cannot keep the others waiting.
	freeSlot := sync.OnceFunc(func() { <-slots })
	defer freeSlot()
	defer time.AfterFunc(time.Second, freeSlot).Stop()
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	next, err := route.LogIn(ctx)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = next.Close() })()
	s.useServer(next)
	return s.restore(saved)
}

// restore completes the login on the new server, restores the state, and sends the client the reported parameters.
func (s *Session) restore(saved state) error {
	reported := map[string]wire.Message{}
	b := backend{s.fromServer, s.server, func(m wire.Message) error {
		if name, _ := cutString(m.Body()); m.Type() == 'S' {
			reported[string(name)] = m
		} else if m.Type() == 'K' {
			s.update(func() { s.serverKey = m.Body() })
		}
		return nil
	}}
	if err := b.readResponse(&response{}, new(int)); err != nil {
		return err
	}
	if err := saved.restore(b); err != nil {
		return err
	}
	for _, m := range reported {
		if _, err := s.toClient.Write(m); err != nil {
			return err
		}
	}
	return nil
}

// HasCancelKey reports whether the client got this process ID and secret key at its login.
func (s *Session) HasCancelKey(key []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(key) > 0 && subtle.ConstantTimeCompare(key, s.clientKey) == 1
}

// Cancel calls send with the address and the key of the current backend, unless the session is idle. If the client's
// query is being held, Cancel first waits until that query has been sent. It never cancels the proxy's own queries.
func (s *Session) Cancel(send func(address string, key []byte)) {
	s.mu.Lock()
	wasDelayed := false
	for !s.hasEnded && s.hasDelayedMessage && s.progress.isIdle() {
		wasDelayed = true
		s.changed.Wait()
	}
	address, key, isBusy := s.server.Address, s.serverKey, !s.hasEnded && !s.progress.isIdle()
	began := s.busySince
	s.cancels++
	s.mu.Unlock()
	defer s.update(func() { s.cancels-- })
	if wasDelayed { // A backend ignores a cancel request until it has read the query, and nothing reports that moment.
		time.Sleep(delayedCancelWait)
		s.update(func() { isBusy = isBusy && s.busySince.Equal(began) })
	}
	if isBusy {
		send(address, key)
	}
}

const delayedCancelWait = 50 * time.Millisecond
