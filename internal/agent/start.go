package agent

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm/decide"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

const (
	// firstReadTimeout is how long the agent's first start of PostgreSQL waits for the latest state.
	firstReadTimeout = 2 * time.Second
	// startupGrace is how long the agent waits after starting PostgreSQL before it checks that the postmaster still
	// runs. Most failed starts end within this time.
	startupGrace = 50 * time.Millisecond
	// minStartDelay is the least time between two starts of PostgreSQL. It doubles up to maxStartDoublings times until
	// the server answers. The backoff of failed jobs is not enough, because an election can cancel the job before the
	// job notices the failure.
	minStartDelay     = 250 * time.Millisecond
	maxStartDoublings = 4
)

// starter starts PostgreSQL, and limits the rate of attempts.
type starter struct {
	*env
	pg       Configurator
	shutdown ShutdownReader

	// Only the main loop uses these two fields.
	lastAttempt time.Time
	attempts    int // the number of starts since the server last answered

	hasReadState bool                       // Only the job that starts PostgreSQL uses this field.
	cleanStart   atomic.Pointer[cleanStart] // nil once the server has answered or was configured
}

// cleanStart records that a postmaster was started on the data directory of a primary that had shut down cleanly, and
// where that primary's WAL ended.
type cleanStart struct {
	shutdown   decide.Shutdown
	postmaster int
}

// admitAttempt reports whether enough time has passed since the last start. If so, it counts a new attempt.
func (s *starter) admitAttempt() bool {
	if time.Since(s.lastAttempt) < minStartDelay<<min(max(s.attempts-1, 0), maxStartDoublings) {
		return false
	}
	s.lastAttempt = time.Now()
	s.attempts++
	return true
}

func (s *starter) onServerReachable() {
	s.attempts = 0
	s.cleanStart.Store(nil)
}

// shutdownBefore returns the position of the clean shutdown that preceded the start of the postmaster with the given
// PID, or the zero value.
func (s *starter) shutdownBefore(postmaster int) decide.Shutdown {
	if c := s.cleanStart.Load(); c != nil && c.postmaster == postmaster {
		return c.shutdown
	}
	return decide.Shutdown{}
}

// start starts PostgreSQL as a standby without an upstream.
func (s *starter) start(ctx context.Context, t Topology) error {
	if !s.hasReadState { // Parameters that were set while this host was down must apply from the first start.
		s.hasReadState = true
		readCtx, cancel := context.WithTimeout(ctx, firstReadTimeout)
		latest, err := s.control.Read(readCtx)
		cancel()
		if err == nil && latest.RevisionOf(s.self) != t.Parameters.Revision {
			return errRetry
		}
	}
	if err := s.pg.PrepareStart(ctx, t, decide.Conf{Phase: decide.Closed}); err != nil {
		return fmt.Errorf("could not prepare PostgreSQL for startup: %w", err)
	}
	s.cleanStart.Store(nil)
	tl, last, wasClean, readErr := s.shutdown.ReadShutdownState(ctx)
	if err := s.sentinel.Start(ctx); err != nil {
		return fmt.Errorf("could not start PostgreSQL: %w", err)
	}
	// A postmaster that exits at once must count as a failure, or it would be started again without a backoff.
	if !poll.Sleep(ctx, startupGrace) {
		return ctx.Err()
	}
	if err := s.sentinel.refresh(ctx); err != nil {
		return fmt.Errorf("could not get the status of the sentinel (PostgreSQL's supervisor process) after starting "+
			"PostgreSQL: %w", err)
	}
	status := s.sentinel.status()
	if status.Postmaster == 0 {
		return message.Errorf("PostgreSQL exited immediately after startup (%s);"+
			"\nHINT: see PostgreSQL's log for the reason", status.Exit.String())
	}
	if readErr == nil && wasClean {
		s.cleanStart.Store(&cleanStart{decide.Shutdown{Timeline: tl, LSN: last}, status.Postmaster})
	}
	return nil
}
