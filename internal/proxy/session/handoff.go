package session

import (
	"bytes"
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"io"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

// ErrDetached is the result of Run after Detach has succeeded.
var ErrDetached = errors.New("the session continues at another proxy")

const (
	// replayWait is how long a reader waits for its next standby to replay what its last server had.
	replayWait = 5 * time.Second
	// These constants limit an exportedState in bytes, and the number of statements that follow it. They bound the
	// memory that a forged state can take, which is many times its size.
	maxExportedSize, maxExportedStatements = 1 << 20, 50_000
)

// exportedState is what a proxy needs to continue the session of another. That one may belong to the previous release,
// so fields may be added but must not change. The encoding is gob, because the strings need not be UTF-8. The prepared
// statements follow as values of their own.
//
// A client could forge the state, but would gain no privilege, because it is restored with the session's own.
type exportedState struct {
	State           state
	Observed        observedState
	CancelKey       []byte // the one that the client has
	MayHideWarnings bool
}

func (e exportedState) encode() ([]byte, error) {
	var buffer bytes.Buffer
	encoder, statements := gob.NewEncoder(&buffer), e.State.Statements
	e.State.Statements = nil
	err := encoder.Encode(e)
	if buffer.Len() > maxExportedSize || len(statements) > maxExportedStatements {
		return nil, Obstacle("its state is too large for a handoff")
	}
	for _, st := range statements {
		err = cmp.Or(err, encoder.Encode(st))
	}
	return buffer.Bytes(), err
}

func decodeState(encoded []byte) (e exportedState, _ error) {
	input := &io.LimitedReader{R: bytes.NewReader(encoded), N: maxExportedSize}
	decoder := gob.NewDecoder(input)
	if decoder.Decode(&e) != nil {
		return e, Obstacle("its state could not be decoded")
	}
	input.N = int64(len(encoded))
	for len(e.State.Statements) <= maxExportedStatements {
		var st statement
		if err := decoder.Decode(&st); errors.Is(err, io.EOF) {
			return e, nil
		} else if err != nil {
			break
		}
		e.State.Statements = append(e.State.Statements, st)
	}
	return e, Obstacle("its prepared statements could not be decoded")
}

// Detach waits until the session is idle, reads its state, and closes its backend. Run then returns ErrDetached. If the
// session has an obstacle, it continues. Detach reports whether the session has ended, and gives up when ctx ends.
func (s *Session) Detach(ctx context.Context, h *Hold) (hasEnded bool) {
	defer context.AfterFunc(ctx, func() { s.update(func() {}) })()
	s.mu.Lock()
	defer s.mu.Unlock()
	for hasTried := false; !s.hasEnded && ctx.Err() == nil; s.changed.Wait() {
		switch {
		case s.assignedHold != nil || s.hold != nil: // A switchover comes first.
		case hasTried && s.obstacle != "":
			return false
		default:
			hasTried = true
			s.hold, s.obstacle = h, ""
			s.isHeld.Store(true)
			s.wake()
		}
	}
	return s.hasEnded
}

var positionSQL = qualify(`SELECT CASE WHEN @pg_is_in_recovery() THEN @pg_last_wal_replay_lsn()
	ELSE @pg_current_wal_flush_lsn() END`)

// closeBackend saves the state for Export, and waits until the backend has exited. The next backend may need its slot.
func (s *Session) closeBackend(h *Hold, saved state) error {
	if h.KeepsPosition {
		rows, err := s.currentBackend().query(newQuery(positionSQL))
		if err != nil {
			return err
		}
		saved.Position = rows[0][0]
	}
	var err error
	s.exported, err = exportedState{saved, s.observed, s.clientCancelKey, s.mayHideWarnings.Load()}.encode()
	s.update(func() {
		if s.hasWaitingCancel {
			err = Obstacle("its next query is being canceled")
		}
		if err == nil {
			s.phase = Parked
		}
	})
	if err != nil {
		return err
	}
	s.terminateBackend()
	return ErrDetached
}

// Export returns the state of a detached session, and the bytes of its client from the first unsent message on.
func (s *Session) Export() (encoded []byte, unread io.Reader) { return s.exported, s.fromClient }

// Resume gives a new session the state that another has exported, and confirms that to the gateway. The server has
// just sent AuthenticationOk. The caller continues with Run.
func (s *Session) Resume(ctx context.Context, server Server, encoded []byte) error {
	former, err := decodeState(encoded)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	next, err := awaitReady(ctx, server.Conn, server.Address)
	if err == nil {
		err = next.runOrClose(ctx, func(b backend) error { return awaitReplay(ctx, b, former.State.Position) })
	}
	if err == nil {
		err = next.runOrClose(ctx, former.State.restore)
	}
	if err != nil {
		return err
	}
	s.update(func() {
		s.observed = former.Observed
		s.mayHideWarnings.Store(former.MayHideWarnings)
		s.progress.onReadyForQuery('I')
		s.lastReadyAt = time.Now()
		s.backendCancelKey = next.cancelKey
		s.setClientCancelKey(former.CancelKey)
	})
	confirmation := bytes.NewBuffer(wire.NewMessage(wire.TypeResumed, nil))
	if err := next.writeParameters(confirmation); err != nil {
		return err
	}
	_, err = confirmation.WriteTo(s.client)
	return err
}

// PreventsResumption reports whether Resume would fail in the same way on another attempt.
func PreventsResumption(err error) bool {
	if failure, isFromServer := errors.AsType[*pgconn.PgError](err); isFromServer {
		return failure.Code != stateAdminShutdown && failure.Code != stateTooManyConnections
	}
	obstacle, isObstacle := errors.AsType[Obstacle](err)
	return isObstacle && obstacle != LockObstacle
}

var isBehindSQL = qualify("SELECT WHERE @pg_is_in_recovery() AND $1::@pg_lsn [>] @pg_last_wal_replay_lsn()")

// awaitReplay keeps a reader from going back in time. The position is empty for a session of the primary.
func awaitReplay(ctx context.Context, b backend, position string) error {
	if position == "" {
		return nil
	}
	err := poll.Within(ctx, replayWait, func(context.Context) (bool, error) {
		rows, err := b.query(newQuery(isBehindSQL, position))
		return len(rows) == 0, err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("the standby is behind the session's last server")
	}
	return err
}
