package session

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"reflect"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

const (
	// moveTimeout limits the login and the restore of one session, and its wait for a free connection.
	moveTimeout = 20 * time.Second
	// fullServerInterval is the time between the logins of a session whose server has no free connection.
	fullServerInterval = 500 * time.Millisecond
)

// nextBackend is a logged-in backend that is not yet attached to the client.
type nextBackend struct {
	backend
	conn      net.Conn
	address   string
	cancelKey []byte
	reported  map[string]string // the values of the ParameterStatus messages
	restored  *state
}

// openBackend logs in to a server, and waits until the backend is ready for queries.
func openBackend(ctx context.Context, route Route, address string) (*nextBackend, error) {
	conn, err := route.LogIn(ctx, address)
	if err != nil {
		return nil, err
	}
	return awaitReady(ctx, conn, address)
}

// openRestoredBackend logs in to a server, and gives the backend a session's state.
func openRestoredBackend(ctx context.Context, route Route, address string, saved state) (*nextBackend, error) {
	next, err := openBackend(ctx, route, address)
	if err != nil {
		return nil, err
	}
	return next, next.restore(ctx, saved)
}

// restore gives the backend a session's state, or closes it. It repeats no work if the backend has that state already.
func (n *nextBackend) restore(ctx context.Context, wanted state) error {
	work, discardSQL := wanted.restore, "DISCARD ALL"
	if n.hasState(&wanted) {
		// A standby may have resolved the names in the statements before it had replayed the newest definitions.
		work, discardSQL = wanted.restoreUnnamed, "DISCARD PLANS"
	}
	err := n.runOrClose(ctx, func(b backend) error {
		if n.restored != nil {
			if _, err := b.query(append(request{closeUnnamed}, newQuery(discardSQL)...)); err != nil {
				return err
			}
		}
		return work(b)
	})
	n.restored = &wanted
	return err
}

// hasState reports whether the backend has a state, apart from its unnamed statement. It accepts nil for both.
func (n *nextBackend) hasState(wanted *state) bool {
	return n != nil && n.restored != nil && wanted != nil && slices.Equal(n.restored.Settings, wanted.Settings) &&
		reflect.DeepEqual(n.restored.listNamed(), wanted.listNamed())
}

// awaitReady waits until a backend that has sent AuthenticationOk is ready for queries.
func awaitReady(ctx context.Context, conn net.Conn, address string) (*nextBackend, error) {
	n := &nextBackend{conn: conn, address: address, reported: map[string]string{}}
	n.backend = backend{in: bufio.NewReader(conn), out: conn, onAsync: n.recordAsync}
	return n, n.runOrClose(ctx, func(b backend) error { return b.readResponse(&response{}, new(int)) })
}

func (n *nextBackend) recordAsync(m wire.Message) error {
	var p pgproto3.ParameterStatus
	if m.Type() == 'S' && p.Decode(m.Body()) == nil {
		n.reported[p.Name] = p.Value
	} else if m.Type() == 'K' {
		n.cancelKey = m.Body()
	}
	return nil
}

// runOrClose calls work, and closes the connection if work fails or ctx ends first.
func (n *nextBackend) runOrClose(ctx context.Context, work func(backend) error) error {
	stop := context.AfterFunc(ctx, n.close)
	err := work(n.backend)
	if !stop() {
		return ctx.Err()
	}
	if err != nil {
		n.close()
	}
	return err
}

// close accepts a nil receiver.
func (n *nextBackend) close() {
	if n != nil {
		_ = n.conn.Close()
	}
}

// move continues the session on the primary that results from the hold's operation.
func (s *Session) move(ctx context.Context, h *Hold, saved state, route Route) (err error) {
	next := s.swapSpare(nil)
	s.update(func() { s.phase = Moving })
	waitCtx, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	defer context.AfterFunc(h.Context, stopWaiting)()
	server, err := route.AwaitSuccessor(waitCtx, h.Operation)
	if err != nil {
		next.close()
		return err
	}
	var delay time.Duration
	if s.isClosed {
		delay = closedMoveDelay
	}
	attempt := func(spare *nextBackend, delay time.Duration) error {
		defer s.acquireMoveSlot(h, delay)()
		return s.restoreOn(ctx, server, spare, saved, route)
	}
	err = attempt(next, delay)
	for began := time.Now(); awaitFreeConnection(ctx, err, began); {
		err = attempt(nil, 0)
	}
	return err
}

// restoreOn continues the session on a server. It logs in unless the spare backend, which may be nil, is usable.
func (s *Session) restoreOn(ctx context.Context, server Server, next *nextBackend, saved state, route Route) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	defer context.AfterFunc(server.Lifetime, cancel)()
	if next == nil || next.address != server.Address || next.restore(ctx, saved) != nil ||
		!next.hasSeenPromotion(saved) {
		next.close()
		var err error
		next, err = openRestoredBackend(ctx, route, server.Address, saved)
		if err != nil {
			return err
		}
	}
	server.Conn = next.conn
	return s.continueOn(server, next)
}

// awaitFreeConnection reports whether a login that has failed with err should be repeated, and waits until that is due.
// Other clients may have taken the connection that the session has had.
func awaitFreeConnection(ctx context.Context, err error, began time.Time) bool {
	if refusal, isRefused := errors.AsType[login.Refusal](err); isRefused {
		err = refusal.AsError()
	}
	failure, isFromServer := errors.AsType[*pgconn.PgError](err)
	return isFromServer && failure.Code == stateTooManyConnections && time.Since(began) < moveTimeout &&
		poll.Sleep(ctx, fullServerInterval)
}

// hasSeenPromotion reports whether a spare backend has left hot standby, and is no longer read-only because of the
// standby's configuration file.
func (n *nextBackend) hasSeenPromotion(restored state) bool {
	const name = "default_transaction_read_only"
	hasOwnValue := slices.ContainsFunc(restored.Settings, func(p setting) bool { return p.Name == name })
	return n.reported["in_hot_standby"] == "off" && (hasOwnValue || n.reported[name] == "off")
}

// acquireMoveSlot waits for the session's turn to move. Sessions with a waiting client have more slots, and the others
// get none before idleDelay has passed.
func (s *Session) acquireMoveSlot(h *Hold, idleDelay time.Duration) (free func()) {
	var idleSlots chan struct{}
	for delayEnd := time.After(idleDelay); ; {
		select {
		case <-delayEnd:
			idleSlots = h.idleSlots
		case idleSlots <- struct{}{}:
			return newSlotReleaser(idleSlots)
		case <-s.clientIsWaiting:
			h.waitingSlots <- struct{}{}
			return newSlotReleaser(h.waitingSlots)
		}
	}
}

// continueOn connects the client to a restored backend.
func (s *Session) continueOn(server Server, next *nextBackend) error {
	s.useServer(server)
	s.update(func() {
		s.backendCancelKey = next.cancelKey
		s.isClosed = false
	})
	return next.writeParameters(s.toClient)
}

// writeParameters sends a client the reported parameters of the backend that is about to serve it.
func (n *nextBackend) writeParameters(client io.Writer) error {
	if n.in.Buffered() > 0 { // An idle backend sends a message only when it terminates.
		return errors.New("the new server has terminated the session")
	}
	var messages []pgproto3.Message
	for name, value := range n.reported {
		messages = append(messages, &pgproto3.ParameterStatus{Name: name, Value: value})
	}
	return wire.Write(client, messages...)
}
