package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"matriarch/fsm"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tcpalive"
)

const (
	// maxExcessConns is how many connections beyond MaxConns or MaxPerClient the proxy still reads from. Such a
	// connection can deliver a cancel request or receive an error message. Further connections are closed at once.
	maxExcessConns = 64

	acceptPause, maxAcceptPause = 5 * time.Millisecond, time.Second
)

// listener is one open port of the proxy, with its servers, connection limits and counters.
type listener struct {
	Listener

	tcp         *net.TCPListener
	source      Source
	dialer      func(ctx context.Context, network, addr string) (net.Conn, error)
	log         *slog.Logger
	balancer    *balancer
	clients     *clientCounter
	policies    *policyCache
	cancels     limit.Semaphores // limits concurrent cancel requests, by server address
	count       counters
	accepts     *poll.Broadcast // is notified of each new connection
	stopping    context.Context // ends when the node begins to stop
	watchers    limit.Conns     // the connections on which gateways get the status
	isAccepting atomic.Bool

	requestProbe func(server fsm.NodeID, database string) // see Config.RequestProbe

	moveSource  MoveSource
	holds       *holds
	handoffs    *session.Hold
	followTurns *rate.Limiter // see followInterval
	verifiers   verifierCache
	cancellable sync.Map // see acceptCancels
}

// run accepts clients until ctx ends, and returns when all their connections are closed. It returns an error only if
// the port was closed earlier; it retries after other errors.
func (l *listener) run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	defer l.isAccepting.Store(false)
	l.handoffs = session.NewHold(ctx, "", l.CustomParameters)
	l.handoffs.Detaches, l.handoffs.KeepsPosition = true, l.Kind == Standby
	var pause time.Duration
	for {
		conn, err := l.tcp.AcceptTCP()
		l.isAccepting.Store(err == nil)
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = conn.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("could not accept proxy connections on %s: %w", l.tcp.Addr(), err)
		case errors.Is(err, syscall.EINVAL): // The agent makes the port refuse clients for now.
			poll.Sleep(ctx, poll.Interval)
			continue
		case err != nil: // Probably there is no free file descriptor. Connections that end will free some.
			pause = min(max(2*pause, acceptPause), maxAcceptPause)
			l.log.Warn("could not accept a proxy connection, retrying", "error", err, "retry_in",
				fsm.FormatDuration(pause))
			poll.Sleep(ctx, pause)
			continue
		}
		pause = 0
		open := int(l.count.open.Add(1))
		l.accepts.Notify()
		if open > l.MaxConns+maxExcessConns {
			l.count.open.Add(-1)
			l.count.addRefusal(RefusedLimit)
			_ = conn.Close()
			continue
		}
		wg.Go(func() {
			defer l.count.open.Add(-1)
			l.serve(ctx, conn, open > l.MaxConns)
		})
	}
}

// serve handles one client connection and then closes it. overLimit means that the connection exceeds MaxConns.
func (l *listener) serve(ctx context.Context, conn *net.TCPConn, overLimit bool) {
	from := conn.RemoteAddr().(*net.TCPAddr).AddrPort()
	v := &clientConn{
		l: l, ctx: ctx, client: conn, stream: conn, clientAddr: netip.AddrPortFrom(from.Addr().Unmap(), from.Port()),
	}
	defer CloseGracefully(conn)
	defer l.recoverFromPanic()
	err := tcpalive.Watch(conn, tcpalive.DefaultTimeout)
	if err == nil {
		stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(expiredDeadline) })
		err = v.run(overLimit)
		stop()
	}
	if err != nil {
		l.log.Debug("proxy connection closed with an error", "client", v.clientAddr.String(), "error", err)
	}
}

// clientConn is the state of one client connection to the proxy.
type clientConn struct {
	l          *listener
	ctx        context.Context
	client     *net.TCPConn
	stream     net.Conn       // client, or the TLS connection on top of it
	clientAddr netip.AddrPort // the client's address, taken from the PROXY header if there is one
	packet     packet         // the latest startup packet from the client, which has no response yet
}

// expiredDeadline is a time in the past. Setting it as a connection's deadline interrupts blocked reads and writes.
var expiredDeadline = time.Unix(1, 0)

// setDeadline sets the deadline of c to t, or to the past if ctx has ended. Cancelling ctx interrupts I/O by setting an
// expired deadline, and a plain SetDeadline could overwrite that deadline.
func setDeadline(ctx context.Context, c *net.TCPConn, t time.Time) {
	_ = c.SetDeadline(t)
	if ctx.Err() != nil {
		_ = c.SetDeadline(expiredDeadline)
	}
}

// run reads the client's startup packet, enforces the connection limits, attaches the client to a server and relays the
// session until it ends. overLimit means that the connection exceeds MaxConns.
func (v *clientConn) run(overLimit bool) error {
	setDeadline(v.ctx, v.client, time.Now().Add(v.l.StartupTimeout))
	if v.l.ProxyProtocol {
		from, err := readHeader(v.client)
		if err != nil {
			return v.countStartupFailure(err)
		}
		if from.IsValid() {
			v.clientAddr = from
		}
	}
	excess := v.l.clients.add(v.clientAddr.Addr())
	defer v.l.clients.remove(v.clientAddr.Addr())
	// One client's idle connections must not use up MaxConns.
	if excess > min(maxExcessConns, max(1, (v.l.MaxConns-v.l.MaxPerClient)/2)) {
		v.l.count.addRefusal(RefusedClientLimit)
		return v.client.Close()
	}
	err := v.readNextPacket()
	var movable *movableConn
	if err == nil && v.packet.packetKind == wantGateway {
		movable, err = v.acceptGateway()
	}
	if err == nil && v.packet.packetKind == wantStatus {
		return v.reportStatus(movable != nil)
	}
	v.l.count.accepted.Add(1)
	if err == nil && movable == nil {
		movable, err = v.acceptMovable()
	}
	if err != nil {
		return v.countStartupFailure(err)
	}
	serve := v.passThrough
	if movable != nil {
		serve = movable.run
	}
	switch {
	case v.packet.packetKind == wantCancel:
		return v.forwardCancel()
	case overLimit:
		return v.refuse(RefusedLimit, stateTooManyConnections,
			fmt.Sprintf("too many connections: the limit for this proxy port is %d", v.l.MaxConns),
			"Increase proxy.max_connections, or use a connection pool.")
	case excess > 0:
		return v.refuse(RefusedClientLimit, stateTooManyConnections,
			fmt.Sprintf("too many connections from %s: the proxy's limit per client address is %d",
				v.clientAddr.Addr(), v.l.MaxPerClient),
			"Increase proxy.max_per_client, or use a connection pool.")
	}
	return serve()
}

// acceptMovable terminates the client's TLS, if it has any. It returns nil if the session must pass through.
func (v *clientConn) acceptMovable() (*movableConn, error) {
	switch {
	case v.packet.packetKind == wantResume:
		return nil, errMalformed
	case !v.l.MovesSessions || v.packet.packetKind == wantCancel || v.packet.asksForGSS() ||
		v.l.policies.restrictsTLS(v.l.balancer.listTargets()):
		return nil, nil
	}
	c := &movableConn{clientConn: v, certificates: v.l.moveSource.Certificates(v.ctx)}
	if c.certificates == nil || c.certificates.isOnlyForGateways {
		return nil, nil
	}
	return c, c.openStream(BuildConfigForClients(c.certificates.server))
}

const noServerHint = "Try again. Run 'matriarch status' to see why no server is available."

// passThrough attaches the client to a server, and copies their bytes.
func (v *clientConn) passThrough() error {
	var server *net.TCPConn
	s, err := v.attach(func(s *assignment, waitDeadline time.Time) (err error) {
		server, err = v.tryServer(s, waitDeadline)
		return err
	})
	switch refusal, isRefused := errors.AsType[login.Refusal](err); {
	case errors.Is(err, errIsCancel):
		return v.forwardCancel()
	case isRefused:
		failure := refusal.AsError()
		v.l.log.Warn("a login through the proxy was refused", "client", v.clientAddr, "sqlstate", failure.Code,
			"reason", failure.Message)
		return errors.Join(err, v.refuse(RefusedAccessRule, failure.Code, failure.Message, failure.Hint))
	case errors.Is(err, errNoServer):
		return errors.Join(err,
			v.refuse(RefusedNoServer, stateCannotConnectNow, err.Error(), noServerHint))
	case errors.Is(err, errClient):
		return v.countStartupFailure(err)
	case err != nil:
		return err
	}
	defer s.release()
	s.markAsPassingThrough(v.clientAddr, server)
	v.requestProbe(s) // The proxy cannot see whether this login succeeds.
	v.l.count.active.Add(1)
	defer v.l.count.active.Add(-1)
	err = relaySession(s.ctx, v.client, server, &v.l.count.toServer, &v.l.count.toClient)
	if errors.Is(err, errRoleLost) {
		v.l.count.roleLost.Add(1)
	}
	CloseGracefully(v.client, server)
	return err
}

// requestProbe asks a server's agent to find out whether clients can log in.
func (v *clientConn) requestProbe(s *assignment) {
	var startup startupParameters
	if v.packet.packetKind == wantSession {
		startup, _ = parseStartup(v.packet.raw) // The database may be unknown.
	}
	v.l.requestProbe(s.Node, startup.database)
}

// readNextPacket reads the client's next startup packet into v.packet, within StartupTimeout.
func (v *clientConn) readNextPacket() (err error) {
	setDeadline(v.ctx, v.client, time.Now().Add(v.l.StartupTimeout))
	v.packet, err = readPacket(v.client)
	return err
}

// countStartupFailure counts a timeout or a malformed packet during startup as a refusal, and returns err unchanged. A
// clean disconnect is not counted: health checks only open and close the port, and a client that requires encryption
// disconnects when encryption is declined.
func (v *clientConn) countStartupFailure(err error) error {
	switch {
	case v.ctx.Err() != nil || errors.Is(err, io.EOF):
	case errors.Is(err, os.ErrDeadlineExceeded):
		v.l.count.addRefusal(RefusedTimeout)
	case errors.Is(err, errMalformed) || errors.Is(err, errHeader) || errors.Is(err, io.ErrUnexpectedEOF):
		v.l.count.addRefusal(RefusedMalformed)
	}
	return err
}

// refuse counts a refusal and sends the client an ErrorResponse. It declines requests for encryption, because the proxy
// does not terminate TLS in mode pass. A client that requires encryption therefore disconnects without seeing the
// error.
func (v *clientConn) refuse(reason Reason, sqlState, message, hint string) error {
	for range 3 { // A client may request TLS once and GSSAPI once before its StartupMessage.
		switch v.packet.packetKind {
		case wantCancel:
			return v.forwardCancel()
		case wantSession:
			v.l.count.addRefusal(reason)
			_, err := v.stream.Write(errorResponse(sqlState, message, hint))
			return err
		case wantTLS, wantStatus, wantGateway, wantResume:
			v.l.count.addRefusal(reason)
			return nil
		case wantEncryption:
			setDeadline(v.ctx, v.client, time.Now().Add(v.l.StartupTimeout))
			if _, err := v.client.Write([]byte{'N'}); err != nil {
				return err
			}
			if err := v.readNextPacket(); err != nil {
				v.l.count.addRefusal(reason)
				return err
			}
		}
	}
	v.l.count.addRefusal(reason)
	return nil
}

// clientCounter counts the open connections from each client IP address, to enforce MaxPerClient.
type clientCounter struct {
	max int
	mu  sync.Mutex
	n   map[netip.Addr]int
}

func newClientCounter(limit int) *clientCounter {
	return &clientCounter{max: limit, n: map[netip.Addr]int{}}
}

// add counts a new connection from the address a, and returns by how many connections the address now exceeds its
// limit. The caller must call remove later, even if the limit is exceeded.
func (c *clientCounter) add(a netip.Addr) (excess int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.n[a]++
	if c.max == 0 {
		return 0
	}
	return max(0, c.n[a]-c.max)
}

// isFull reports whether another connection from the address would exceed its limit.
func (c *clientCounter) isFull(a netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.max > 0 && c.n[a] >= c.max
}

func (c *clientCounter) remove(a netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.n[a]--
	if c.n[a] == 0 {
		delete(c.n, a)
	}
}

// recoverFromPanic must be deferred. It keeps a connection's malformed input from ending the other sessions.
func (l *listener) recoverFromPanic() {
	if cause := recover(); cause != nil {
		l.log.Error("a proxy connection failed unexpectedly", "cause", cause, "stack", string(debug.Stack()))
	}
}
