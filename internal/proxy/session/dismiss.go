package session

import (
	"context"
	"time"

	"matriarch/internal/util/poll"
)

const (
	// validatedIdleTime is the idle time after which common pools validate a connection before they use it again.
	validatedIdleTime = time.Second
	// DismissalGrace is how long a dismissed session may still begin transactions.
	DismissalGrace = 2 * time.Second
)

// dismissal is a request that a session end between two transactions.
type dismissal struct {
	since  time.Time // zero if there is no request
	detail string    // for the client
	isDone bool      // The request has ended the session.
}

// Dismiss ends the session between two transactions, with SQLSTATE 57P01 and the given detail. It prefers a moment at
// which a connection pool hides that from its application: when the session has been idle for a while, or when the
// client validates it with an empty query. After DismissalGrace, the client's next transaction is refused instead.
// Dismiss returns when the session or ctx has ended.
func (s *Session) Dismiss(ctx context.Context, detail string) {
	s.update(func() {
		if s.dismissal.since.IsZero() {
			s.dismissal = dismissal{since: time.Now(), detail: detail}
		}
	})
	_ = poll.Until(ctx, poll.Interval, func() (bool, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		// A client whose statement has waited for a switchover is not idle, however long ago the server answered it.
		if s.progress.isIdle() && !s.hasDelayedMessage && time.Since(s.lastReadyAt) > validatedIdleTime {
			s.endIfDismissed(0)
		}
		return s.hasEnded, nil
	})
}

// endIfDismissed ends the session if it was dismissed at least the given time ago, and reports whether it did. It
// leaves a held session to its switchover. The caller holds s.mu, and has checked that no transaction is open.
func (s *Session) endIfDismissed(grace time.Duration) bool {
	if s.dismissal.since.IsZero() || time.Since(s.dismissal.since) < grace || s.hold != nil || s.phase != Running {
		return false
	}
	s.dismissal.isDone = true
	s.hasEnded = true
	s.wake()
	return true
}
