package session

import (
	"bytes"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/proxy/wire"
)

const (
	// checkInterval is the time between a role's periodic checks. Logins and DDL cause additional checks.
	checkInterval = 10 * time.Second
	// checkRetryInterval is how often a session that runs queries asks its tracker whether a check is due.
	checkRetryInterval = time.Second
	// A token bucket limits the checks of each role in each database to 1% of the elapsed time. The full bucket allows
	// checks for maxCheckBurst, and refilling it takes budgetRefillRatio times as long.
	budgetRefillRatio = 100
	maxCheckBurst     = time.Second
	// overdueAfter is the age at which a running check no longer prevents another. A check is charged to the
	// budget for at most this long.
	overdueAfter = 5 * time.Second
	// maxCheckWait is how long a new session waits for the check that another session of its role is running.
	maxCheckWait = 250 * time.Millisecond
)

// definitionCheck is one attempt to bring a Tracker up to date. A session runs it between two transactions: after its
// login, after DDL, or after checkInterval. The client gets its ReadyForQuery first, so only its next message waits.
type definitionCheck struct {
	began time.Time
	// hasSkippedSuccessor means that a later login or DDL had to skip its own check. Tracker.mu guards this field.
	hasSkippedSuccessor bool
	done                chan struct{} // The following fields are valid when this channel is closed.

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

// needsRepeating reports whether a finished check may have missed a change. A check that could not even read the
// checksum is not repeated early, because its role probably has insufficient privileges.
func (c *definitionCheck) needsRepeating() bool {
	return c.hasSkippedSuccessor || !c.hasSucceeded && c.checksum != ""
}

func (c *definitionCheck) finish(now time.Time) {
	c.budgetFullAt = c.budgetFullAt.Add(budgetRefillRatio * min(now.Sub(c.began), overdueAfter))
	close(c.done)
}

// checkState is what one session knows about its checks.
type checkState struct {
	loginAt time.Time // when the check at login began
	// queriesAllowedAt is when the check at login ended, or zero before that.
	queriesAllowedAt time.Time
	// wasRecordedAtLogin means that a check had recorded the definitions by queriesAllowedAt. A check that ends later
	// does not count, because it can miss a definition that is dropped after the session has used it.
	wasRecordedAtLogin bool
	// loginChecksum identifies the definitions at login if wasRecordedAtLogin is false. It is empty if unknown.
	loginChecksum   string
	nextCheckAt     time.Time
	hasUncheckedDDL bool
}

// onCommandComplete makes a check due if a command tag shows that the session may have added code.
func (c *checkState) onCommandComplete(tag []byte) {
	for _, prefix := range []string{"CREATE", "ALTER", "DO"} {
		if bytes.HasPrefix(tag, []byte(prefix)) {
			c.hasUncheckedDDL, c.nextCheckAt = true, time.Time{}
		}
	}
}

// checkDefinitionsIfDue runs a check if the session is idle and one is due. It returns an error only if the session
// cannot continue. An SQL error merely marks the check as failed.
func (s *Session) checkDefinitionsIfDue() error {
	if s.lastReadyAt.Before(s.checks.nextCheckAt) || !s.tryReserveForCheck() {
		return nil
	}
	err := s.toClient.Flush()
	switch {
	case err != nil:
	case s.checks.queriesAllowedAt.IsZero():
		err = s.checkDefinitionsAtLogin()
	case s.checks.hasUncheckedDDL:
		s.checks.hasUncheckedDDL = false
		_, err = s.runOrReuseCheck(0)
	default:
		_, err = s.runOrReuseCheck(checkInterval)
	}
	if _, isObstacle := errors.AsType[Obstacle](err); err == nil || isObstacle {
		s.update(func() { s.isReservedForCheck = false })
		return nil
	}
	if failure, isFromServer := errors.AsType[*pgconn.PgError](err); isFromServer {
		_ = wire.Write(s.toClient, wire.NewFatal(failure.Code, failure.Message, failure.Detail))
		s.mustOmitFinalError = true
	}
	return err
}

// tryReserveForCheck makes the client's messages wait if the session is certainly idle, and reports whether it is.
func (s *Session) tryReserveForCheck() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.checks.queriesAllowedAt.IsZero() { // Run has already set isReservedForCheck for the check at login.
		return s.progress.isIdle()
	}
	s.isReservedForCheck = s.progress.isIdle() && !s.progress.maySeemIdleEarly && !s.isSending &&
		!s.hasDelayedMessage && s.cancels == 0 && s.assignedHold == nil
	return s.isReservedForCheck
}

// checkDefinitionsAtLogin runs a check, or waits briefly for another session's. The wait keeps definitions that were
// replaced before this login from counting against the session.
func (s *Session) checkDefinitionsAtLogin() error {
	s.checks.loginAt = time.Now()
	check, err := s.runOrReuseCheck(0)
	select {
	case <-check.done:
	case <-time.After(maxCheckWait):
	}
	switch {
	case err != nil: // The session's own check has failed.
		s.checks.loginChecksum = check.checksum
	case !check.isDone() || !check.hasSucceeded:
		s.checks.loginChecksum, err = readChecksum(s.currentBackend())
	case s.checks.loginAt.Sub(check.began) > checkInterval: // The role has no budget, and its last check is old.
		s.checks.loginChecksum, err = s.tracker.getRecentChecksum(s.currentBackend())
	default:
		s.checks.wasRecordedAtLogin = true
	}
	s.checks.wasRecordedAtLogin = s.checks.wasRecordedAtLogin || s.tracker.isLatest(s.checks.loginChecksum)
	s.checks.queriesAllowedAt = time.Now()
	return err
}

// areLoginDefinitionsRecorded reports whether the history has the definitions with which the session began.
func (s *Session) areLoginDefinitionsRecorded() bool {
	return s.checks.wasRecordedAtLogin || s.tracker.hasRecordedSince(s.checks.loginChecksum, s.checks.loginAt)
}

// runOrReuseCheck runs a check unless Tracker.tryBeginCheck refuses. It returns the role's last check, even with an
// error.
func (s *Session) runOrReuseCheck(maxAge time.Duration) (_ *definitionCheck, err error) {
	check, isNew := s.tracker.tryBeginCheck(s.user, time.Now(), maxAge)
	if s.checks.nextCheckAt = time.Now().Add(checkRetryInterval); !isNew {
		return check, nil
	}
	defer func() { check.finish(time.Now()) }()
	b := s.currentBackend()
	if !s.checks.queriesAllowedAt.IsZero() { // At login, no message of the client has reached the server.
		err = b.checkNoPendingResponse()
	}
	if err == nil {
		_, check.checksum, err = s.tracker.refreshCatalog(b)
	}
	check.hasSucceeded = err == nil
	return check, err
}
