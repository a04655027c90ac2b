package session

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

// closedMoveDelay is how long a closed session without a waiting message lets the other sessions move first.
const closedMoveDelay = 500 * time.Millisecond

// terminateBackend returns when the session's backend has exited.
func (s *Session) terminateBackend() {
	if wire.Write(s.server, &pgproto3.Terminate{}) == nil {
		_, _ = io.Copy(io.Discard, s.fromServer)
	}
}

// CloseBackend closes the backend of an idle session, so that the primary's shutdown need not wait for its exit. It
// does so only if the spare backend has the session's state. That proves that the session can still log in and be
// restored, and reserves its connection on the candidate. The result is false if h has ended too early.
func (s *Session) CloseBackend(h *Hold) (isDone bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.spare.hasState(s.saved.Load()) || s.holdIfIdle(h)
}

// startTimeSQL identifies one run of a server. A primary becomes a standby or recovers from a crash only through a new
// start, because restart_after_crash is off. The result does not depend on the session's parameters.
var startTimeSQL = qualify("SELECT @encode(@timestamptz_send(@pg_postmaster_start_time()), 'hex')")

func readStartTime(b backend) (string, error) {
	rows, err := b.query(newQuery(startTimeSQL))
	if err != nil {
		return "", err
	}
	return rows[0][0], nil
}

// closeUntilNeeded does the work of CloseBackend. It returns when the session has a backend again. That is on the next
// primary, unless the client sends a message before the pause, or the operation is rolled back.
func (s *Session) closeUntilNeeded(ctx context.Context, h *Hold, saved state, route Route) error {
	startTime, err := readStartTime(s.currentBackend())
	if _, isRejected := errors.AsType[Obstacle](err); err != nil && !isRejected {
		return err
	}
	s.update(func() { s.isClosed = startTime != "" && !s.hasDelayedMessage && s.spare.hasState(&saved) })
	if !s.isClosed {
		return nil
	}
	s.terminateBackend()
	defer context.AfterFunc(h.ClosesUntil, func() { s.update(func() {}) })()
	defer func() {
		if h.ClosesUntil.Err() != nil { // The end of the operation has skipped this session.
			s.DiscardPreparations()
		}
	}()
	for began := (time.Time{}); ; {
		pause, err := s.awaitNeedForBackend(h)
		switch {
		case err != nil:
			return err
		case pause != nil:
			return s.move(ctx, pause, saved, route)
		case began.IsZero():
			began = time.Now()
		}
		if err := s.reopenBackend(h, saved, route, startTime); !awaitFreeConnection(ctx, err, began) {
			return err
		}
	}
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
		case isOwn: // This lets CloseBackend return.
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

// reopenBackend restores a session on the server that has had it, unless that server has been started again. The proxy
// may not have learned yet that it has crashed, or has become a standby.
func (s *Session) reopenBackend(h *Hold, saved state, route Route, startTime string) error {
	defer s.acquireMoveSlot(h, 0)()
	server := s.server
	ctx, cancel := context.WithTimeout(server.Lifetime, moveTimeout)
	defer cancel()
	next, err := openRestoredBackend(ctx, route, server.Address, saved)
	if err != nil {
		return err
	}
	err = next.runOrClose(ctx, func(b backend) error {
		current, err := readStartTime(b)
		if err == nil && current != startTime {
			return errors.New("its server has been restarted")
		}
		return err
	})
	if err != nil {
		return err
	}
	server.Conn = next.conn
	return s.continueOn(server, next)
}
