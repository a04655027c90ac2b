package session

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

const (
	// confirmTimeout is how long a success is withheld from a client that has cancelled.
	confirmTimeout = 5 * time.Second
	// maxConfirmTime limits one question to an agent, which keeps waiting while the standbys advance.
	maxConfirmTime = time.Minute
	// slowRequest is the duration from which a request may have waited for a standby until it was interrupted.
	slowRequest = 100 * time.Millisecond
	// The defaults of client_min_messages can change with a reload, so a slow request has them read again after
	// maxDefaultsAge.
	maxDefaultsAge  = 10 * time.Second
	defaultsTimeout = time.Second
	// maxQueryDelay is how long a query that may have written waits for standbys that do not advance.
	maxQueryDelay = 7 * time.Second

	// abandonedWaitText begins PostgreSQL's warning. Once Citus has relayed it, it looks like any RAISE.
	abandonedWaitText = "canceling wait for synchronous replication"

	stateResolutionUnknown = "08007"
	detailWaiting          = "A commit cannot be canceled, and the command still waits for a standby or the disk."
	detailUnconfirmed      = "The command has completed, but could not be confirmed to survive a failover."
	detailUnchecked        = "The command could not be canceled safely, because the server's agent does not answer."
	detailSecondPhase      = "Citus could not complete the commit on all nodes."
	detailWorkerWait       = "The commit's wait for a synchronous standby was canceled on a Citus worker."
)

var errUnknownOutcome = errors.New("the outcome of the transaction is unknown")

// commitWatch follows the responses since the last ReadyForQuery for signs that a success may be false.
type commitWatch struct {
	isInBlock        bool // A transaction block is certainly open, so the last command has committed nothing.
	hasWritten       bool // A command other than a query may have committed, or will commit at the next Sync.
	hasQueried       bool // A query may have done so, by a function or a WITH clause that writes.
	hasRunProcedure  bool
	hasError         bool
	hasAbandonedWait bool // PostgreSQL has warned that it no longer waits for a standby.
	hasFailedPhase   bool // Citus has warned that a node has not committed.
	hasWorkerGivenUp bool // Citus has relayed a worker's warning that it no longer waits for a standby.
}

// observe records a response, and reports whether a client could take it as the confirmation of a commit.
func (w *commitWatch) observe(m wire.Message) (mayConfirmCommit bool) {
	switch m.Type() {
	case 'N':
		notice := m.AsError()
		routine := notice.Routine // The text depends on lc_messages.
		w.hasAbandonedWait = w.hasAbandonedWait || routine == "SyncRepWaitForLSN"
		w.hasFailedPhase = w.hasFailedPhase || routine == "FinishRemoteTransactionCommit"
		if routine == "DefaultCitusNoticeReceiver" && strings.HasPrefix(notice.Message, abandonedWaitText) {
			w.hasWorkerGivenUp = true
		}
	case 'E':
		w.hasError = true
	case 's': // PortalSuspended
		w.hasQueried = !w.isInBlock
	case 'Z': // In the extended protocol, the commit follows the CommandComplete.
		return m[len(m)-1] == 'I' && !w.hasError
	case 'C':
		switch string(m.CommandName()) {
		case "BEGIN", "START":
			w.isInBlock = true
		case "ROLLBACK":
			w.isInBlock = false
		case "COMMIT", "PREPARE":
			w.isInBlock, w.hasWritten = false, true
		case "CALL", "DO":
			w.hasRunProcedure, w.hasWritten = !w.isInBlock, !w.isInBlock
		case "SELECT":
			w.hasQueried = !w.isInBlock
		case "SHOW", "SET", "RESET", "DISCARD", "DEALLOCATE":
		default:
			w.hasWritten = !w.isInBlock
		}
		return !w.isInBlock
	}
	return false
}

// checkSuccess returns when a response may go to the client. A success that is in doubt waits for its confirmation.
func (s *Session) checkSuccess(ctx context.Context, m wire.Message) error {
	if s.commits.observe(m) {
		if detail := s.resolveDoubt(ctx); detail != "" {
			s.update(func() { s.endWithUnknownOutcome(detail) })
			return errUnknownOutcome
		}
	}
	if m.Type() == 'Z' {
		s.commits = commitWatch{isInBlock: m[len(m)-1] != 'I'}
	}
	return nil
}

// resolveDoubt returns the reason why the outcome of the last command is unknown, or else an empty string.
func (s *Session) resolveDoubt(ctx context.Context) (detail string) {
	s.mu.Lock()
	mayBeCancelled := s.progress.answered < s.forwardedCancelUpTo || s.pendingCancels > 0
	isSlow, pid := time.Since(s.requestedAt) > slowRequest, s.backendPID()
	s.mu.Unlock()
	w := s.commits
	switch {
	case w.hasWorkerGivenUp: // After a failover, the worker's successor would confirm a commit that it does not have.
		return detailWorkerWait
	case w.hasFailedPhase && !mayBeCancelled:
		return detailSecondPhase
	case mayBeCancelled || w.hasAbandonedWait:
		if s.awaitConfirmation(ctx, AskCompleted, pid) != IsConfirmed {
			return detailUnconfirmed
		}
		return ""
	}
	// These questions replace the warnings that client_min_messages may have suppressed. A statement_timeout can
	// interrupt a commit within a procedure, and a slow write may have got a cancel request that did not pass here.
	var questions []Question
	if w.hasRunProcedure || (w.hasWritten || w.hasQueried) && isSlow {
		questions = append(questions, AskReplicated)
	}
	if s.server.HasWorkers && (w.hasWritten || w.hasQueried) {
		questions = append(questions, AskSecondPhase)
	}
	if questions == nil || !s.checkHiddenWarnings(ctx, isSlow, pid) {
		return ""
	}
	for _, q := range questions {
		// An agent of version 0.3.0 cannot confirm anything, and must not cost these sessions during an upgrade.
		if s.awaitConfirmation(ctx, q, pid) == NoAnswer {
			return detailUnconfirmed
		}
	}
	return ""
}

// checkHiddenWarnings reports whether the session's client_min_messages may suppress warnings.
func (s *Session) checkHiddenWarnings(ctx context.Context, isSlow bool, pid uint32) bool {
	isOutdated := (isSlow || !s.knowsDefaults) && time.Since(s.defaultsReadAt) > maxDefaultsAge
	if isOutdated && !s.mayHideWarnings.Load() {
		defaults := s.server.Agent.AskWithin(ctx, defaultsTimeout, AskWarnings, pid).Answer
		s.defaultsReadAt, s.knowsDefaults = time.Now(), defaults == ShowsWarnings
		if defaults == HidesWarnings {
			s.AssumeHiddenWarnings()
		}
	}
	return s.mayHideWarnings.Load()
}

// AssumeHiddenWarnings records that the session's client_min_messages may suppress warnings.
func (s *Session) AssumeHiddenWarnings() { s.mayHideWarnings.Store(true) }

// awaitConfirmation repeats a question until it gets an answer. Like a commit, it gives up only if the client cancels
// or leaves, or the server loses its role. A query, which has probably only read, also gives up after maxQueryDelay.
func (s *Session) awaitConfirmation(ctx context.Context, q Question, pid uint32) Answer {
	if slices.Contains(s.confirmedForBuffer, q) {
		return IsConfirmed
	}
	began := time.Now()
	ctx, cancel := poll.While(ctx, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.progress.answered >= s.requestedCancelUpTo || time.Since(began) < confirmTimeout
	})
	defer cancel()
	defer context.AfterFunc(s.server.Lifetime, cancel)()
	for advancedAt := began; ; {
		askedAt := time.Now()
		answer := s.server.Agent.AskWithin(ctx, maxConfirmTime, q, pid).Answer
		if time.Since(askedAt) > maxQueryDelay { // An agent waits that long only while the standbys advance.
			advancedAt = time.Now()
		}
		if answer == IsConfirmed {
			s.confirmedForBuffer = append(s.confirmedForBuffer, q)
		}
		isOverdue := q == AskReplicated && !s.commits.hasWritten && time.Since(advancedAt) >= maxQueryDelay
		if answer != NoAnswer || isOverdue || !poll.Sleep(ctx, poll.Interval) {
			return answer
		}
	}
}

// endWithUnknownOutcome ends the session, and leaves its backend to finish the commit. The caller holds s.mu, and wakes
// the session.
func (s *Session) endWithUnknownOutcome(detail string) {
	if !s.hasEnded {
		s.unknownOutcome, s.hasEnded = detail, true
		s.interrupt()
	}
}

func newUnknownOutcomeError(detail string) *pgproto3.ErrorResponse {
	response := wire.NewFatal(stateResolutionUnknown,
		"terminating connection because the outcome of the transaction is unknown", detail)
	response.Hint = "Connect again, and repeat the transaction in a way that cannot apply it twice, " +
		"for example with a unique key."
	return response
}
