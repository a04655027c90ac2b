package session

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

const (
	// closedMoveDelay is how long a closed session without a waiting message lets the other sessions move first.
	closedMoveDelay = 500 * time.Millisecond
	// reopenInterval is the time between the logins of a closed session whose server has no free connection.
	reopenInterval = 500 * time.Millisecond
)

// terminateBackend returns when the session's backend has exited.
func (s *Session) terminateBackend() {
	if wire.Write(s.server, &pgproto3.Terminate{}) == nil {
		_, _ = io.Copy(io.Discard, s.fromServer)
	}
}

// closeUntilNeeded closes the backend of an idle session, so that the primary's shutdown need not wait for its exit. It
// returns when the session has a backend again. That is on the next primary, unless the client sends a message before
// the pause, or the operation is rolled back.
func (s *Session) closeUntilNeeded(ctx context.Context, h *Hold, saved state, route Route) error {
	s.update(func() { s.isClosed = !s.hasDelayedMessage })
	if !s.isClosed {
		return nil
	}
	s.terminateBackend()
	defer context.AfterFunc(h.ClosesUntil, func() { s.update(func() {}) })()
	for attempt := 1; ; attempt++ {
		pause, err := s.awaitNeedForBackend(h)
		switch {
		case err != nil:
			return err
		case pause != nil:
			return s.move(ctx, pause, saved, route)
		}
		err = s.reopenBackend(h, saved, route)
		// Another client may have taken the session's connection. The spare backend is still reserved for it.
		if !isConnectionLimit(err) || attempt > int(moveTimeout/reopenInterval) {
			return err
		}
		poll.Sleep(ctx, reopenInterval)
	}
}

// isConnectionLimit reports whether a server has had no free connection, before or after the authentication.
func isConnectionLimit(err error) bool {
	if refusal, isRefused := errors.AsType[login.Refusal](err); isRefused {
		err = refusal.AsError()
	}
	failure, isFromServer := errors.AsType[*pgconn.PgError](err)
	return isFromServer && failure.Code == stateTooManyConnections
}

// awaitNeedForBackend keeps a session parked whose backend the hold h has closed. It returns the hold of the pause if
// the session must move, and nil if it must continue on the same server.
func (s *Session) awaitNeedForBackend(h *Hold) (pause *Hold, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.phase = Parked; !s.hasEnded; s.changed.Wait() {
		isOwn := s.hold != nil && s.hold.Operation == h.Operation
		switch isPaused, isServerGone := isOwn && !s.hold.ReadsAhead, s.server.Lifetime.Err() != nil; {
		case isPaused:
			s.parkedBy = s.hold
			if isServerGone {
				return s.hold, nil
			}
			continue
		case isServerGone:
			return nil, errors.New("its server is no longer the primary")
		case isOwn: // This lets ReadAhead return.
			s.hold = nil
			s.isHeld.Store(false)
			s.changed.Broadcast()
		}
		if s.hold != nil || s.hasDelayedMessage || h.ClosesUntil.Err() != nil {
			s.phase = Probing // A pause that begins now waits for the new backend.
			return nil, nil
		}
	}
	return nil, io.EOF
}

// reopenBackend restores a session on the server that has had it.
func (s *Session) reopenBackend(h *Hold, saved state, route Route) error {
	defer s.acquireMoveSlot(h, 0)()
	server := s.server
	ctx, cancel := context.WithTimeout(server.Lifetime, moveTimeout)
	defer cancel()
	next, err := openRestoredBackend(ctx, route, server.Address, saved)
	if err != nil {
		return err
	}
	server.Conn = next.conn
	return s.continueOn(server, next)
}
