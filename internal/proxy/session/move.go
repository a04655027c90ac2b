package session

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

// moveTimeout limits the login and the restore of one session.
const moveTimeout = 20 * time.Second

// nextBackend is a logged-in backend that is not yet attached to the client.
type nextBackend struct {
	backend
	conn      net.Conn
	address   string
	cancelKey []byte
	reported  map[string]string // the values of the ParameterStatus messages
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
	return next, next.runOrClose(ctx, saved.restore)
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

// OpenSpare logs in to a switchover's candidate while the session continues, so that the move needs no login. The
// spare backend stays idle until the session moves or ends, or until DiscardPreparations. If this login fails, the
// move opens a new backend. An empty address means that there is no candidate.
func (s *Session) OpenSpare(ctx context.Context, route Route, address string) {
	s.spareLogin.Lock()
	defer s.spareLogin.Unlock()
	s.mu.Lock()
	isNeeded := address != "" && s.server.Conn != nil && !s.hasEnded && (s.spare == nil || s.spare.address != address)
	s.mu.Unlock()
	if !isNeeded {
		return
	}
	spare, err := openBackend(ctx, route, address)
	if err == nil && spare.runOrClose(ctx, checkAndWarmSpare) == nil {
		s.swapSpare(spare).close()
	}
}

var loginTriggerSQL = qualify("SELECT FROM @pg_event_trigger WHERE evtevent [=] 'login'")

// checkAndWarmSpare makes a new backend load the catalog entries that a restore needs. It fails if the database has a
// login trigger, which may act differently on a standby.
func checkAndWarmSpare(b backend) error {
	if triggers, err := b.query(newQuery(loginTriggerSQL)); err != nil || len(triggers) > 0 {
		return cmp.Or(err, errors.New("the database has a login trigger"))
	}
	_, err := b.query(newQuery(settingsSQL, "role"))
	return err
}

// DiscardPreparations waits for a running OpenSpare, closes the spare backend, and discards the saved state.
func (s *Session) DiscardPreparations() {
	s.saved.Store(nil)
	s.spareLogin.Lock()
	defer s.spareLogin.Unlock()
	s.swapSpare(nil).close()
}

func (s *Session) swapSpare(next *nextBackend) (former *nextBackend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	former, s.spare = s.spare, next
	return former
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
	defer s.acquireMoveSlot(h, delay)()
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	defer context.AfterFunc(server.Lifetime, cancel)()
	if next == nil || next.address != server.Address || next.runOrClose(ctx, saved.restore) != nil ||
		!next.hasSeenPromotion(saved) {
		next.close()
		next, err = openRestoredBackend(ctx, route, server.Address, saved)
		if err != nil {
			return err
		}
	}
	server.Conn = next.conn
	return s.continueOn(server, next)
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
