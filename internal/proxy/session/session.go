package session

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

const (
	bufferSize = 16 << 10
	// maxExaminedSize is how much of a client's message is in memory at a time.
	maxExaminedSize = 256 << 10
	// finalWriteTimeout is how long a client may take to receive the last messages.
	finalWriteTimeout = time.Second

	stateAdminShutdown         = "57P01"
	stateTooManyConnections    = "53300"
	stateLockNotAvailable      = "55P03"
	stateInsufficientPrivilege = "42501"
)

// Server is a connection to PostgreSQL that has just sent an authentication request, usually AuthenticationOk.
type Server struct {
	net.Conn
	Address string
	// Lifetime ends when the server loses its role, or the proxy stops.
	Lifetime   context.Context
	Agent      Agent
	HasWorkers bool // Citus may commit on other groups too.
	// OnFaultSign is called after each error of the server, and for a slow login. It may be nil, and must not block.
	OnFaultSign func(isLogin bool)
}

// Route connects a session to the primaries of one group.
type Route interface {
	// IsStopping reports whether the current server has been ordered to stop.
	IsStopping(ctx context.Context) bool
	// AwaitSuccessor waits for the primary that results from the given switchover or restart. The result has no
	// connection yet.
	AwaitSuccessor(ctx context.Context, operation string) (Server, error)
	// LogIn repeats the client's login on a server, up to AuthenticationOk.
	LogIn(ctx context.Context, address string) (net.Conn, error)
}

// Session is a client's session. One goroutine forwards the client's messages. The other forwards the server's, and
// does all the work of a parked session.
type Session struct {
	// OnCancelKey is called by Run or Resume, with the process ID and secret key that the client gets.
	OnCancelKey func(key []byte)

	client         net.Conn
	user, database string
	observed       observedState
	toServer       *bufio.Writer
	toClient       *bufio.Writer
	fromServer     *bufio.Reader
	fromClient     *bufio.Reader

	// Only the server's goroutine uses these fields.
	isAwaitingHeader   bool
	exported           []byte // see Export
	clientCancelKey    []byte
	mustOmitFinalError bool // The client has received a fatal error, or half of a message.
	stopWatching       func() bool
	commits            commitWatch
	confirmedForBuffer []Question // These were confirmed after the last read from the server.
	defaultsReadAt     time.Time  // when the agent was last asked AskWarnings
	knowsDefaults      bool       // The agent has answered that question.

	clientIsWaiting   poll.Signal
	isHeld            atomic.Bool // mirrors hold != nil, so that tryPark need not lock for each message
	isWritingToClient atomic.Bool
	mayHideWarnings   atomic.Bool
	saved             atomic.Pointer[state] // from the last probe; nil once the client has sent another message
	spareLogin        sync.Mutex            // held during a login or restore that runs beside the session

	mu                  sync.Mutex
	changed             *sync.Cond
	server              Server
	spare               *nextBackend // see OpenSpare
	prepared            preparation
	backendCancelKey    []byte
	progress            progress
	busySince           time.Time
	lastReadyAt         time.Time // of the last ReadyForQuery that went to the client
	isSending           bool      // Part of what the client has sent may not have reached the server.
	hasDelayedMessage   bool      // A message of the client waits.
	hasWaitingCancel    bool      // A cancel request waits until that message is sent.
	requestedAt         time.Time // when the backend was last given work after it had none
	isCancelling        bool      // Cancel is handling a request.
	requestedCancelUpTo int       // the lastRequest that the client wants to cancel
	forwardedCancelUpTo int       // the lastRequest that a forwarded cancel request may have reached
	pendingCancels      int       // forwarded cancel requests that the server may still process
	unknownOutcome      string    // the detail of the error with which the session ends
	interrupt           func()    // ends the context of Run
	hold                *Hold     // nil after an obstacle or a release
	assignedHold        *Hold     // the argument of SetHold
	parkedBy            *Hold
	phase               Phase
	obstacle            Obstacle // from the last hold
	moveFailure         Obstacle // why a switchover or restart has ended the session
	loginFailure        *pgconn.PgError
	dismissal           dismissal
	isClosed            bool // closeUntilNeeded has closed the backend.
	hasSentTerminate    bool
	hasClosed           bool // The client has shut down its sending side.
	hasEnded            bool
}

// New returns a session that is busy with its login.
func New(client net.Conn, user, database string) *Session {
	s := &Session{
		client: client, user: user, database: database, busySince: time.Now(), progress: progress{unanswered: 1},
		clientIsWaiting: poll.NewSignal(), OnCancelKey: func([]byte) {},
	}
	s.changed = sync.NewCond(&s.mu)
	return s
}

// clientWriter records when the session waits for its client to read.
type clientWriter struct{ s *Session }

func (w clientWriter) Write(p []byte) (int, error) {
	w.s.isWritingToClient.Store(true)
	defer w.s.isWritingToClient.Store(false)
	return w.s.client.Write(p)
}

// Run relays the session until it ends, and closes the server's connection. The caller closes the client's.
func (s *Session) Run(ctx context.Context, first Server, route Route) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.update(func() { s.interrupt = cancel })
	s.toClient = bufio.NewWriterSize(clientWriter{s}, bufferSize)
	s.toServer = bufio.NewWriterSize(nil, bufferSize)
	s.useServer(first)
	defer time.AfterFunc(SlowLogin, s.reportUnfinishedLogin).Stop()
	var panicked any
	var forwarding sync.WaitGroup
	forwarding.Go(func() {
		defer func() {
			// If a write to the server has failed, the session continues until the client has the server's error.
			panicked = recover()
			if panicked != nil || !s.isSending || s.toServer.Flush() == nil {
				cancel()
				s.update(func() { s.hasEnded = true })
			}
		}()
		if errors.Is(s.forwardRequests(), io.EOF) {
			s.update(func() { s.hasClosed = true })
		}
	})
	defer func() {
		s.update(func() { s.hasEnded = true })
		s.stopWatching()
		_, _ = s.server.Close(), s.client.SetReadDeadline(time.Now())
		forwarding.Wait()
		s.DiscardPreparations()
		if panicked != nil {
			panic(panicked) // The listener logs this, and ends only this session.
		}
	}()
	err = s.forwardResponses(ctx, route)
	if errors.Is(err, ErrDetached) {
		return ErrDetached
	}
	s.recordMoveFailure(err)
	s.sendFinalError(err)
	return err
}

// SlowLogin is the duration from which a step of a login suggests a fault.
const SlowLogin = 500 * time.Millisecond

// reportUnfinishedLogin reports a sign of a fault unless the server has completed the login.
func (s *Session) reportUnfinishedLogin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.progress.answered == 0 {
		s.reportFaultSign()
	}
}

// reportFaultSign calls Server.OnFaultSign. The caller holds s.mu.
func (s *Session) reportFaultSign() {
	if s.server.OnFaultSign != nil {
		s.server.OnFaultSign(s.progress.answered == 0)
	}
}

// useServer makes the session use a connection, and closes the former one. The client's goroutine must be waiting.
func (s *Session) useServer(server Server) {
	if s.stopWatching != nil {
		s.stopWatching()
		_ = s.server.Close()
	}
	s.update(func() { s.server = server })
	s.toServer.Reset(server)
	s.fromServer = bufio.NewReaderSize(wire.ReaderFunc(s.readServer), bufferSize)
	s.stopWatching = context.AfterFunc(server.Lifetime, func() {
		s.update(func() {
			if s.phase < Parked && s.server.Conn == server.Conn { // The client may have stopped reading.
				_ = s.client.SetWriteDeadline(time.Now().Add(finalWriteTimeout))
			}
		})
		_ = server.Close()
	})
}

// update changes the session under its lock, and wakes both goroutines.
func (s *Session) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.wake()
}

// wake lets both goroutines look at the session again. The caller holds s.mu.
func (s *Session) wake() {
	s.changed.Broadcast()
	if s.server.Conn != nil {
		_ = s.server.SetReadDeadline(time.Unix(1, 0))
	}
}

// errWoken interrupts the wait for the server's next message.
var errWoken = errors.New("the session has changed")

// readServer flushes the client's buffer before it waits for the server.
func (s *Session) readServer(p []byte) (int, error) {
	if err := s.toClient.Flush(); err != nil {
		return 0, err
	}
	s.confirmedForBuffer = nil
	for {
		n, err := s.server.Read(p)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		s.mu.Lock()
		_ = s.server.SetReadDeadline(time.Time{})
		hasEnded := s.hasEnded
		s.mu.Unlock()
		switch {
		case hasEnded:
			return n, io.EOF
		case s.isAwaitingHeader:
			return n, errWoken
		case n > 0:
			return n, nil
		}
	}
}

func (s *Session) peekServerHeader() ([]byte, error) {
	s.isAwaitingHeader = true
	defer func() { s.isAwaitingHeader = false }()
	return s.fromServer.Peek(wire.HeaderSize)
}

func (s *Session) forwardResponses(ctx context.Context, route Route) error {
	for {
		if hold := s.tryPark(); hold != nil {
			if err := s.parkUntilReleasedOrMoved(ctx, hold, route); err != nil {
				return err
			}
			continue
		}
		header, err := s.peekServerHeader()
		if err == nil {
			err = s.forwardResponse(ctx, header)
		}
		if err != nil && !errors.Is(err, errWoken) {
			return err
		}
	}
}

// forwardResponse forwards the server's message that begins with the given header.
func (s *Session) forwardResponse(ctx context.Context, header []byte) error {
	messageType := header[0]
	size, err := wire.ParseSize(header)
	if err != nil {
		return err
	}
	switch messageType {
	case 'Z', '1', '3', 'G', 'I', 'K', 'E', 'C', 's', 'N':
		m, err := s.fromServer.Peek(min(size, bufferSize))
		if err == nil {
			err = s.checkSuccess(ctx, m)
		}
		if err == nil {
			err = s.recordResponse(m)
		}
		if err != nil {
			return err
		}
	}
	if err = wire.Copy(s.toClient, s.fromServer, size); err != nil {
		s.mustOmitFinalError = true
	}
	return err
}

// recordResponse updates the protocol's state. In a switchover it returns a 57P01 as an error, so that the proxy can
// add the reason.
func (s *Session) recordResponse(m wire.Message) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch m.Type() {
	case 'Z':
		s.progress.onReadyForQuery(m[len(m)-1])
		s.lastReadyAt = time.Now()
		s.changed.Broadcast()
		if !s.progress.isInTransaction && !s.progress.isIdle() { // A pipeline makes progress.
			s.busySince = s.lastReadyAt
		}
	case '1', '3': // ParseComplete, CloseComplete
		s.progress.unconfirmed--
	case 'G':
		s.progress.isCopyingIn = true
	case 'I': // EmptyQueryResponse
		if s.progress.isOnlyStatement() && s.endIfDismissed(0) {
			return io.EOF
		}
	case 'K':
		s.backendCancelKey = slices.Clone(m.Body())
		s.setClientCancelKey(s.backendCancelKey)
	case 'E':
		failure := m.AsError()
		if failure.Code == stateAdminShutdown && failure.SeverityUnlocalized == "FATAL" && s.isInSwitchover() {
			return failure
		}
		s.reportFaultSign() // The server's statistics may show the failed transaction only after 10 s.
		s.mustOmitFinalError = failure.SeverityUnlocalized == "FATAL"
		if s.lastReadyAt.IsZero() {
			s.loginFailure = failure
		}
	}
	return nil
}

func (s *Session) setClientCancelKey(key []byte) {
	s.clientCancelKey = key
	s.OnCancelKey(key)
}

// recordMoveFailure records the reason for operators if a switchover or restart, and not the client, ends the session.
func (s *Session) recordMoveFailure(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch failure, isFromServer := errors.AsType[*pgconn.PgError](cause); {
	case s.hasEnded || s.hasSentTerminate || s.phase != Moving && !s.isInSwitchover():
		return
	case s.phase == Running:
		s.moveFailure = cmp.Or(s.obstacle, BusyObstacle)
	case isFromServer:
		s.moveFailure = newObstacle("moving it", failure)
	default:
		s.moveFailure = Obstacle(cause.Error())
	}
}

// sendFinalError explains to the client why the proxy ends its session. After a crash of the server it sends nothing.
func (s *Session) sendFinalError(cause error) {
	s.mu.Lock()
	var detail string
	var messages []pgproto3.Message
	switch {
	case s.mustOmitFinalError:
	case s.unknownOutcome != "":
		// Without a ReadyForQuery, libpq would read on, and drivers would report the end of the connection instead.
		messages = append(messages, newUnknownOutcomeError(s.unknownOutcome), &pgproto3.ReadyForQuery{TxStatus: 'I'})
	case s.hasClosed || s.hasSentTerminate: // PostgreSQL does not answer a client that leaves.
	case s.dismissal.isDone:
		detail = s.dismissal.detail
	case s.phase != Running && s.parkedBy.Detaches:
		detail = fmt.Sprintf("The session could not move to another node: %v.", cause)
	case s.isClosed && s.phase != Moving:
		detail = fmt.Sprintf("The session was idle before a switchover or restart, and could not be restored: %v.",
			cause)
	case s.phase != Running:
		detail = fmt.Sprintf("The session could not move to the new primary: %v.", cause)
	case s.isInSwitchover():
		detail = fmt.Sprintf("The session could not move to the new primary: %v.", cmp.Or(s.obstacle, BusyObstacle))
	case s.server.Lifetime.Err() != nil && s.progress.unanswered == 0:
		detail = "The server is no longer the primary, or the proxy is shutting down."
	}
	s.mu.Unlock()
	_ = s.client.SetWriteDeadline(time.Now().Add(finalWriteTimeout))
	if detail != "" {
		messages = append(messages,
			wire.NewFatal(stateAdminShutdown, "terminating connection due to administrator command", detail))
	}
	_ = wire.Write(s.toClient, messages...)
	_ = s.toClient.Flush()
}
