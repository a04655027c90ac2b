package session

import (
	"context"
	"crypto/subtle"
	"encoding/binary"
	"math"
	"strconv"
	"time"

	"matriarch/internal/util/poll"
)

const (
	delayedCancelWait = 50 * time.Millisecond
	// ActivityTimeout is how long a cancel request waits for the answer to AskActivity.
	ActivityTimeout = 500 * time.Millisecond
	// commitGrace is how long a cancel request waits for a commit that waits for a standby.
	commitGrace = time.Second
	// walGrace is how long a cancel request waits for a write of WAL, which PostgreSQL would not interrupt either.
	walGrace         = 10 * time.Second
	activityInterval = 10 * time.Millisecond
)

// AwaitCancellable calls readActivity until the backend is not committing, or has been for too long. It returns the
// last activity.
func AwaitCancellable(ctx context.Context, standbyGrace time.Duration, readActivity func() Answer) Answer {
	began := time.Now()
	for {
		activity := readActivity()
		mayFinish := activity == AwaitsStandby && time.Since(began) < standbyGrace ||
			activity == WritesWAL && time.Since(began) < walGrace
		if !mayFinish || !poll.Sleep(ctx, activityInterval) {
			return activity
		}
	}
}

// IsCommitting reports whether a cancel request could make a commit visible that no standby has.
func (a Answer) IsCommitting() bool { return a == AwaitsStandby || a == WritesWAL }

// HasCancelKey reports whether the client got this process ID and secret key at its login.
func (s *Session) HasCancelKey(key []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(key) > 0 && subtle.ConstantTimeCompare(key, s.originalCancelKey) == 1
}

// SendCancel sends a cancel request to a server. It reports whether the server may process the request only later.
type SendCancel func(address string, key []byte) (isPending bool)

// Cancel cancels the requests that the client has sent, if they are still running. If the backend stays in a commit,
// Cancel ends the session instead. If the client's query is being held, Cancel first waits until that query has been
// sent. It never cancels the proxy's own queries.
func (s *Session) Cancel(ctx context.Context, route Route, send SendCancel) {
	s.mu.Lock()
	s.cancelUpTo = s.progress.lastRequest()
	if s.hasWaitingCancel || s.isCancelling { // Further requests would only tie up the callers.
		s.mu.Unlock()
		return
	}
	for !s.hasEnded && s.hasDelayedMessage && s.progress.isIdle() {
		s.hasWaitingCancel = true
		s.changed.Wait()
	}
	wasDelayed := s.hasWaitingCancel
	s.hasWaitingCancel = false
	s.cancelUpTo = s.progress.lastRequest()
	s.isCancelling = true
	server, key := s.server, s.backendCancelKey
	s.mu.Unlock()
	defer s.update(func() { s.isCancelling = false })
	if wasDelayed { // A backend ignores a cancel request until it has read the query, and nothing reports that moment.
		poll.Sleep(ctx, delayedCancelWait)
	}
	activity := AwaitCancellable(ctx, commitGrace, func() Answer { return s.readActivity(ctx, route, server) })
	var mustSend bool
	s.update(func() {
		switch {
		case s.progress.answered >= s.cancelUpTo:
		case activity.IsCommitting():
			s.endWithUnknownOutcome(detailWaiting)
		case activity == IsCancellable || !s.hasEnded: // PostgreSQL ends the query of a closed connection by itself.
			mustSend = true
			s.cancelledUpTo = math.MaxInt
		}
	})
	if !mustSend {
		return
	}
	isPending := send(server.Address, key)
	s.update(func() {
		s.cancelledUpTo = s.progress.lastRequest() // An idle backend discards a cancel request.
		s.hasPendingCancel = s.hasPendingCancel || isPending
	})
}

// readActivity returns IsCancellable also if nothing is left to cancel.
func (s *Session) readActivity(ctx context.Context, route Route, server Server) Answer {
	s.mu.Lock()
	isOver, pid := s.progress.answered >= s.cancelUpTo, s.backendPID()
	s.mu.Unlock()
	switch {
	case isOver:
		return IsCancellable
	case s.isWithholding.Load():
		return AwaitsStandby
	}
	activity := server.Agent.AskWithin(ctx, ActivityTimeout, AskActivity, pid)
	if activity == NoAnswer || activity == IsUnsupported {
		return s.readActivityAsClient(ctx, route, server.Address, pid)
	}
	return activity
}

var awaitsStandbySQL = qualify("SELECT FROM @pg_stat_get_activity($1) WHERE wait_event [=] 'SyncRep'")

// readActivityAsClient stands in for an agent that does not answer. It repeats the client's login.
func (s *Session) readActivityAsClient(ctx context.Context, route Route, address string, pid uint32) Answer {
	if route == nil || !s.spareLogin.TryLock() {
		return NoAnswer
	}
	defer s.spareLogin.Unlock()
	s.mu.Lock()
	hasEnded := s.hasEnded // The credentials of an ended session are erased.
	s.mu.Unlock()
	if hasEnded {
		return NoAnswer
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	other, err := openBackend(ctx, route, address)
	if err != nil {
		return NoAnswer
	}
	defer other.close()
	defer context.AfterFunc(ctx, other.close)()
	switch rows, err := other.query(newQuery(awaitsStandbySQL, strconv.FormatUint(uint64(pid), 10))); {
	case err != nil:
		return NoAnswer
	case len(rows) > 0:
		return AwaitsStandby
	}
	return IsCancellable
}

// backendPID returns 0 during the login. The caller holds s.mu.
func (s *Session) backendPID() uint32 {
	if len(s.backendCancelKey) < 4 {
		return 0
	}
	return binary.BigEndian.Uint32(s.backendCancelKey)
}

// Remnant returns a small copy of an ended session, which serves only its late cancel requests. It returns nil if the
// backend has answered every request.
func (s *Session) Remnant() *Session {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.progress.awaitsAnswer() || s.originalCancelKey == nil {
		return nil
	}
	r := New(nil, s.user, s.database)
	r.server = Server{Address: s.server.Address, Agent: s.server.Agent}
	r.originalCancelKey, r.backendCancelKey = s.originalCancelKey, s.backendCancelKey
	r.hasEnded = true
	return r
}
