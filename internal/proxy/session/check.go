package session

import (
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/proxy/wire"
)

const (
	// checkInterval is the time between two checks of a role whose sessions run neither logins nor DDL.
	checkInterval = 10 * time.Second
	// A token bucket limits the checks of each role in each database to 1% of the elapsed time. The full bucket allows
	// checks for maxCheckBurst, and refilling it takes budgetRefillRatio times as long.
	budgetRefillRatio = 100
	maxCheckBurst     = time.Second
	// maxCheckWait is how long a new session waits for the check that another session of its role is running.
	maxCheckWait = 250 * time.Millisecond
)

// definitionCheck is one attempt to bring a Tracker up to date. A session runs it between two transactions: after its
// login, after DDL, or after checkInterval. The client gets its ReadyForQuery first, so only its next message waits.
type definitionCheck struct {
	began time.Time
	done  chan struct{} // The following fields are valid when this channel is closed.

	checksum     string
	hasSucceeded bool
	budgetFullAt time.Time // when the role's token bucket will be full again
}

func (c *definitionCheck) isDone() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

func (c *definitionCheck) finish(now time.Time) {
	c.budgetFullAt = c.budgetFullAt.Add(budgetRefillRatio * now.Sub(c.began))
	close(c.done)
}

// checkDefinitionsIfDue runs a check if the session is idle and one is due.
func (s *Session) checkDefinitionsIfDue() (err error) {
	switch {
	case !s.tryReserveForCheck():
		return nil
	case s.loginCheck == nil:
		err = s.checkDefinitionsAtLogin()
	case s.observed.effects.HasNewDDL:
		s.observed.effects.HasNewDDL = false
		_, err = s.runCheck(0)
	default:
		_, err = s.runCheck(checkInterval)
	}
	if err == nil {
		s.update(func() { s.isReservedForCheck = false })
	}
	return err
}

// tryReserveForCheck makes the client's messages wait if the session is idle and a check may be due.
func (s *Session) tryReserveForCheck() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.loginCheck == nil { // A session is reserved from its beginning.
		return s.progress.isIdle()
	}
	isAvailable := s.progress.isIdle() && !s.isSending && !s.hasDelayedMessage && s.cancels == 0 &&
		s.assignedHold == nil
	s.isReservedForCheck = isAvailable && (s.observed.effects.HasNewDDL || time.Until(s.nextCheckAt) <= 0)
	return s.isReservedForCheck
}

func (s *Session) checkDefinitionsAtLogin() (err error) {
	if s.loginCheck, err = s.runCheck(0); err != nil {
		return err
	}
	select { // Without this wait, the definitions that the check finds outdated would count for the session.
	case <-s.loginCheck.done:
	case <-time.After(maxCheckWait):
	}
	s.loginTime = time.Now()
	return nil
}

// runCheck runs a check unless Tracker.tryBeginCheck refuses, and returns the role's last check. An error means that
// the session cannot continue. A query that merely fails is no error.
func (s *Session) runCheck(maxAge time.Duration) (*definitionCheck, error) {
	if err := s.toClient.Flush(); err != nil { // A client that does not read must not delay its role's checks.
		return nil, err
	}
	check, isNew := s.tracker.tryBeginCheck(s.user, time.Now(), maxAge)
	s.nextCheckAt = time.Now().Add(max(time.Second, checkInterval-time.Since(check.began)))
	if !isNew {
		return check, nil
	}
	defer func() { check.finish(time.Now()) }()
	b := s.currentBackend()
	var err error
	if s.loginCheck != nil {
		err = b.checkNoPendingResponse()
	}
	if err == nil {
		_, check.checksum, err = s.tracker.refreshCatalog(b)
	}
	check.hasSucceeded = err == nil
	if _, isObstacle := errors.AsType[Obstacle](err); isObstacle {
		return check, nil
	}
	if failure, isFromServer := errors.AsType[*pgconn.PgError](err); isFromServer {
		_ = wire.Write(s.toClient, wire.NewFatal(failure.Code, failure.Message, failure.Detail))
		s.mustOmitFinalError = true
	}
	return check, err
}

// verifyLoginCheck returns an obstacle if the definitions of the session's login are neither recorded nor current.
func (s *Session) verifyLoginCheck(h *Hold) error {
	select {
	case <-s.loginCheck.done:
	case <-h.Context.Done():
		return SlowProbeObstacle
	}
	if s.loginCheck.hasSucceeded {
		return nil
	}
	if checksum, err := readChecksum(s.currentBackend()); err != nil || checksum == s.loginCheck.checksum {
		return err
	}
	return Obstacle("its database's definitions could not be read at its login, and may have changed")
}
