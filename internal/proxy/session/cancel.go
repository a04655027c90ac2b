package session

import (
	"cmp"
	"context"
	"encoding/binary"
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
	// walGrace is how long a cancel request waits for a write of WAL. The flush of a commit has the same wait events
	// as a bulk write, but a bulk write returns to other work in between, even on a slow disk.
	walGrace         = 5 * time.Second
	activityInterval = 10 * time.Millisecond
)

// AwaitCancellable waits for the commit that readActivity reports first. It returns AwaitsStandby if that commit has
// waited for a standby for standbyGrace, or may still do so because its write of WAL outlasts walGrace. A later
// transaction shows that commits complete, so the result is then IsCancellable.
func AwaitCancellable(ctx context.Context, standbyGrace time.Duration, readActivity func() Reply) Answer {
	began, first := time.Now(), readActivity()
	deadline := began.Add(standbyGrace)
	for activity := first; ; activity = readActivity() {
		if activity.Answer == WritesWAL {
			deadline = time.Now().Add(standbyGrace)
		}
		switch {
		case activity.Answer != AwaitsStandby && activity.Answer != WritesWAL:
			return activity.Answer
		case activity.XID != first.XID:
			return IsCancellable
		case activity.Answer == WritesWAL && time.Since(began) >= walGrace,
			activity.Answer == AwaitsStandby && !time.Now().Before(deadline), !poll.Sleep(ctx, activityInterval):
			return AwaitsStandby
		}
	}
}

// SendCancel sends a cancel request to a server. It calls onSettled once the server has processed the request or never
// will, which may be after it has returned.
type SendCancel func(address string, key []byte, onSettled func())

// Cancel cancels the requests that the client has sent, if they are still running. If the backend stays in a commit,
// or that is unknown, Cancel ends the session instead. If the client's query is being held, Cancel first waits until
// that query has been sent. It never cancels the proxy's own queries.
func (s *Session) Cancel(ctx context.Context, route Route, send SendCancel) {
	s.mu.Lock()
	s.requestedCancelUpTo = s.progress.lastRequest()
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
	s.requestedCancelUpTo = s.progress.lastRequest()
	s.isCancelling = true
	server, key := s.server, s.backendCancelKey
	s.mu.Unlock()
	defer s.update(func() { s.isCancelling = false })
	if wasDelayed { // A backend ignores a cancel request until it has read the query, and nothing reports that moment.
		poll.Sleep(ctx, delayedCancelWait)
	}
	activity := AwaitCancellable(ctx, commitGrace, func() Reply { return s.readActivity(ctx, route, server) })
	var mustSend bool
	s.update(func() {
		switch {
		case s.progress.answered >= s.requestedCancelUpTo:
		case activity == AwaitsStandby:
			s.endWithUnknownOutcome(detailWaiting)
		case activity == NoAnswer: // PostgreSQL ends the query of a closed connection by itself, but not its commit.
			s.endWithUnknownOutcome(detailUnchecked)
		case activity == IsCancellable || !s.hasEnded:
			mustSend = true
			s.pendingCancels++
		}
	})
	if !mustSend {
		return
	}
	send(server.Address, key, func() {
		s.update(func() {
			s.forwardedCancelUpTo = s.progress.lastRequest() // An idle backend discards a cancel request.
			s.pendingCancels--
		})
	})
}

// readActivity returns IsCancellable also if nothing is left to cancel.
func (s *Session) readActivity(ctx context.Context, route Route, server Server) Reply {
	s.mu.Lock()
	isOver, pid := s.progress.answered >= s.requestedCancelUpTo, s.backendPID()
	s.mu.Unlock()
	if isOver {
		return Reply{Answer: IsCancellable}
	}
	activity := server.Agent.AskWithin(ctx, ActivityTimeout, AskActivity, pid)
	if activity.Answer == NoAnswer || activity.Answer == IsUnsupported {
		return cmp.Or(s.readActivityAsClient(ctx, route, server.Address, pid), activity)
	}
	return activity
}

var commitWaitSQL = qualify(`SELECT backend_xid, wait_event FROM @pg_stat_get_activity($1)
WHERE wait_event [=] 'SyncRep' OR backend_xid IS NOT NULL
	AND @lower(wait_event) [=] ANY ('{walwrite,walsync,walinitwrite,walinitsync}')`)

// readActivityAsClient stands in for an agent that does not answer. It repeats the client's login.
func (s *Session) readActivityAsClient(ctx context.Context, route Route, address string, pid uint32) Reply {
	if route == nil || !s.spareLogin.TryLock() {
		return Reply{}
	}
	defer s.spareLogin.Unlock()
	s.mu.Lock()
	hasEnded := s.hasEnded // The credentials of an ended session are erased.
	s.mu.Unlock()
	if hasEnded {
		return Reply{}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	other, err := openBackend(ctx, route, address)
	if err != nil {
		return Reply{}
	}
	defer other.close()
	defer context.AfterFunc(ctx, other.close)()
	switch rows, err := other.query(newQuery(commitWaitSQL, strconv.FormatUint(uint64(pid), 10))); {
	case err != nil:
		return Reply{}
	case len(rows) > 0 && string(rows[0][1]) == "SyncRep":
		return Reply{Answer: AwaitsStandby, XID: string(rows[0][0])}
	case len(rows) > 0:
		return Reply{Answer: WritesWAL, XID: string(rows[0][0])}
	}
	return Reply{Answer: IsCancellable}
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
	if !s.progress.awaitsAnswer() || s.progress.hasTerminatedIdle {
		return nil
	}
	r := New(nil, s.user, s.database)
	r.server = Server{Address: s.server.Address, Agent: s.server.Agent}
	r.backendCancelKey = s.backendCancelKey
	r.hasEnded = true
	return r
}
