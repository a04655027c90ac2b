package session

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// The steps in this file prepare a move while the session continues. The Raft leader repeats them until all are done,
// so a step that has succeeded or failed returns at once. Its result is false only if it has run out of time.

// preparation records what has been done for the running operation.
type preparation struct {
	state            *state // the last one that was read, which may be outdated
	readAfter        int    // progress.answered at the last read
	isEstimated      bool   // Estimate has succeeded or failed.
	refusedBy        string // the address at which the login of a spare backend has failed
	hasRestoreFailed bool
}

// ReadAhead saves the state of an idle session before the operation of h pauses the clients. Unless the client sends a
// message meanwhile, the pause then need not wait for a probe of this session.
func (s *Session) ReadAhead(h *Hold) (isDone bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.prepared.readAfter == s.progress.answered || s.holdIfIdle(h)
}

// maxEstimateWait is the age up to which Estimate waits for the end of a transaction.
const maxEstimateWait = 20 * time.Millisecond

// Estimate reads the state of a session in use once, between two transactions. Most sessions still have that state in
// the pause, so it is worth restoring on the spare backend.
func (s *Session) Estimate(h *Hold) (isDone bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.prepared.isEstimated || s.prepared.state != nil {
		return true
	}
	deadline := s.busySince.Add(maxEstimateWait)
	defer time.AfterFunc(time.Until(deadline), func() { s.update(func() {}) }).Stop()
	for !s.progress.isIdle() && time.Now().Before(deadline) && h.Context.Err() == nil {
		s.changed.Wait()
	}
	s.prepared.isEstimated = s.holdIfIdle(h)
	return s.prepared.isEstimated
}

// holdIfIdle parks an idle session with a hold that reads ahead, and waits until the session or the hold continues. The
// caller holds s.mu.
func (s *Session) holdIfIdle(h *Hold) (isDone bool) {
	if s.assignedHold != nil || s.isClosed || !s.progress.isIdle() || s.isSending {
		return true
	}
	if h.Context.Err() != nil {
		return false
	}
	defer context.AfterFunc(h.Context, func() { s.update(func() {}) })()
	s.hold = h
	s.isHeld.Store(true)
	s.wake()
	for s.hold == h && !s.hasEnded && h.Context.Err() == nil {
		s.changed.Wait()
	}
	return h.Context.Err() == nil
}

// getPreparedState returns the last state that was read for the operation of h, or nil.
func (s *Session) getPreparedState(h *Hold) *state {
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.prepared.state; last != nil && last.operation == h.Operation {
		return last
	}
	return nil
}

// recordRead keeps the result of a probe for the operation of h.
func (s *Session) recordRead(h *Hold, saved state, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		saved.operation = h.Operation
		s.prepared.state = &saved
	}
	if h.Estimates {
		return
	}
	if err == nil {
		s.saved.Store(&saved)
	}
	if h.ReadsAhead && !errors.Is(err, LockObstacle) && !errors.Is(err, SlowProbeObstacle) {
		s.prepared.readAfter = s.progress.answered
	}
}

// OpenSpare logs in to a switchover's candidate, so that the move needs no login. The spare backend stays until the
// session moves or ends, or until DiscardPreparations. If this login fails, the move opens a new backend. An empty
// address means that there is no candidate.
func (s *Session) OpenSpare(ctx context.Context, route Route, address string) (isDone bool) {
	s.spareLogin.Lock()
	defer s.spareLogin.Unlock()
	s.mu.Lock()
	isNeeded := address != "" && address != s.prepared.refusedBy && s.server.Conn != nil && !s.hasEnded &&
		(s.spare == nil || s.spare.address != address)
	s.mu.Unlock()
	if !isNeeded {
		return true
	}
	if ctx.Err() != nil {
		return false
	}
	spare, err := openBackend(ctx, route, address)
	if err == nil {
		err = spare.runOrClose(ctx, checkAndWarmSpare)
	}
	switch {
	case err == nil:
		s.swapSpare(spare).close()
	case hasExpired(ctx):
		return false
	default:
		s.update(func() { s.prepared.refusedBy = address })
	}
	return true
}

// hasExpired also reports a deadline that a connection has met just before ctx.
func hasExpired(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline()
	return ctx.Err() != nil || hasDeadline && !time.Now().Before(deadline)
}

var loginTriggerSQL = qualify("SELECT FROM @pg_event_trigger WHERE evtevent [=] 'login'")

// checkAndWarmSpare makes a new backend load the catalog entries that a restore needs. It fails if the database has a
// login trigger, which may act differently on a standby.
func checkAndWarmSpare(b backend) error {
	if triggers, err := b.query(newQuery(loginTriggerSQL)); err != nil || len(triggers) > 0 {
		return cmp.Or(err, errors.New("the database has a login trigger"))
	}
	_, err := b.query(newQuery(settingsSQL, "role"))
	return err
}

// RestoreOnSpare opens a spare backend, and gives it the state that was last read. If a standby rejects that state, the
// session gets another spare backend, which stays empty until the move.
func (s *Session) RestoreOnSpare(ctx context.Context, route Route, address string) (isDone bool) {
	return s.OpenSpare(ctx, route, address) && s.tryRestoreOnSpare(ctx) && s.OpenSpare(ctx, route, address)
}

func (s *Session) tryRestoreOnSpare(ctx context.Context) (isDone bool) {
	s.spareLogin.Lock()
	defer s.spareLogin.Unlock()
	s.mu.Lock()
	wanted := s.prepared.state
	isNeeded := wanted != nil && s.spare != nil && !s.prepared.hasRestoreFailed && !s.spare.hasState(wanted)
	s.mu.Unlock()
	if !isNeeded {
		return true
	}
	if ctx.Err() != nil {
		return false
	}
	spare := s.swapSpare(nil)
	switch {
	case spare == nil: // The session is moving.
	case spare.restore(ctx, *wanted) == nil:
		s.swapSpare(spare)
	case ctx.Err() != nil:
		return false
	default:
		s.update(func() { s.prepared.hasRestoreFailed = true })
	}
	return true
}

// DiscardPreparations waits for the running work on the spare backend, closes that backend, and discards the saved
// state. A closed session keeps both until it has a backend again.
func (s *Session) DiscardPreparations() {
	s.spareLogin.Lock()
	defer s.spareLogin.Unlock()
	var spare *nextBackend
	s.update(func() {
		if !s.isClosed || s.hasEnded {
			spare, s.spare = s.spare, nil
			s.prepared = preparation{}
			s.saved.Store(nil)
		}
	})
	spare.close()
}

func (s *Session) swapSpare(next *nextBackend) (former *nextBackend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	former, s.spare = s.spare, next
	return former
}
