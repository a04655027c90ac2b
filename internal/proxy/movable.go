package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/proxy/access"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

// detailUnwanted explains the end of a session whose server is no longer the best one.
const detailUnwanted = "Another server takes this port's sessions now. Connect again."

// movableConn is a client whose TLS ends at the proxy, so that its session can move. It implements session.Route.
type movableConn struct {
	*clientConn
	certificates  *Certificates // as they were when the client connected
	isFromGateway bool          // The client is behind a verifying gateway, so its session can be handed off.
	resumption    *resumption   // nil unless another proxy has handed the session off
	began         time.Time
	usesTLS       bool
	tlsVersion    uint16
	tlsCurve      tls.CurveID
	startup       startupParameters
	session       *session.Session
	credential    *login.Credential
	assigned      *assignment
	followRetries int // for the next resumption

	hasStalledLogin atomic.Bool // The client has used up loginStallLimit.
}

// countingConn counts a client's bytes.
type countingConn struct {
	net.Conn
	read, written *atomic.Uint64
}

func (c countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.read.Add(uint64(n))
	return n, err
}

func (c countingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.written.Add(uint64(n))
	return n, err
}

// timedConn sets a flag when its reads have together taken the time that is left.
type timedConn struct {
	net.Conn
	left      time.Duration
	isOverdue *atomic.Bool
}

func (c *timedConn) Read(p []byte) (int, error) {
	began := time.Now()
	defer time.AfterFunc(c.left, func() { c.isOverdue.Store(true) }).Stop()
	n, err := c.Conn.Read(p)
	c.left -= time.Since(began)
	return n, err
}

// openStream completes the TLS handshake that the client has asked for, if any, and reads the packet that follows.
func (c *movableConn) openStream(config *tls.Config) error {
	c.stream = countingConn{newRawConn(c.client), &c.l.count.toServer, &c.l.count.toClient}
	if c.packet.packetKind == wantSession {
		return nil
	}
	config.CurvePreferences = c.l.policies.listCurves(c.l.balancer.listTargets())
	conn, next, err := acceptTLS(c.stream, c.packet, config)
	if err != nil {
		return err
	}
	c.stream = conn
	c.packet = next
	c.usesTLS, c.tlsVersion = true, conn.ConnectionState().Version
	c.tlsCurve = conn.ConnectionState().CurveID
	switch kind := next.packetKind; {
	case kind == wantSession, kind == wantCancel, c.isFromGateway && (kind == wantStatus || kind == wantResume):
		return nil
	}
	return errMalformed
}

// run logs the client in, and relays its session.
func (c *movableConn) run() (err error) {
	c.startup, err = parseStartup(c.packet.raw)
	if err != nil {
		return c.countStartupFailure(err)
	}
	if c.resumption != nil && c.l.stopping.Err() != nil {
		return c.refuse(RefusedNoServer, stateCannotConnectNow, "the proxy's node is stopping", "")
	}
	c.session = session.New(c.stream, c.startup.user, c.startup.database)
	c.began = time.Now()
	defer c.l.holds.unregister(c)
	var server *login.Server
	c.assigned, err = c.attach(func(s *assignment, waitDeadline time.Time) (err error) {
		server, err = c.tryServer(s, waitDeadline)
		if err != nil {
			c.l.holds.unregister(c)
		}
		return err
	})
	if err != nil {
		return c.reportLoginFailure(err)
	}
	defer func() { c.assigned.release() }()
	c.assigned.hasGateway.Store(c.isFromGateway && c.l.Kind == Primary) // The other ports report no failover.
	defer server.Close()
	err = c.logIn(server)
	defer c.credential.Clear()
	if err != nil && !errors.Is(err, login.ErrOtherMethod) {
		c.requestProbe(c.assigned)
		return c.reportLoginFailure(err)
	}
	// A session that cannot move relays the rest of another method's login.
	err = c.relay(server, err == nil && !c.startup.isReplication)
	if errors.Is(err, session.ErrDetached) {
		return c.sendHandoff()
	}
	return err
}

// relay relays a session until it ends or is detached.
func (c *movableConn) relay(server *login.Server, canMove bool) error {
	defer c.l.holds.unregister(c)
	c.l.count.active.Add(1)
	defer c.l.count.active.Add(-1)
	var repeatsLogin session.Route
	if !canMove {
		c.l.holds.unregister(c)
		c.session.SetHold(nil)
		c.assigned.markAsPassingThrough(c.clientAddr, server)
	} else {
		repeatsLogin = c
		c.assigned.describe.Store(func() SessionInfo { return c.describe(c.session.Status()) })
	}
	if hidesWarnings.Match(c.packet.raw) {
		c.session.AssumeHiddenWarnings()
	}
	defer c.l.acceptCancels(c.session, repeatsLogin)()
	first := c.describeServer()
	first.Conn = server
	if c.resumption != nil {
		if err := c.resume(first); err != nil {
			return c.reportLoginFailure(err)
		}
	}
	if canMove {
		defer c.leaveAfter(c.l.stopping, "The proxy's node is stopping. Connect again.")()
		defer c.leaveAfter(c.assigned.unwanted, detailUnwanted)()
	}
	if canMove && c.began.Sub(c.assigned.listedAt) < followWindow {
		c.followPrimary(c.assigned, followDelay, maxFollowRetries)
	} else if canMove && c.resumption != nil && c.resumption.FollowRetries > 0 {
		c.followPrimary(c.assigned, followRetryDelay, min(c.resumption.FollowRetries, maxFollowRetries)-1)
	}
	err := c.session.Run(c.ctx, first, c)
	status := c.session.Status()
	if status.LoginFailure != nil {
		c.logRefusal(status.LoginFailure)
	}
	if status.HasFailedToMove {
		c.l.holds.recordEnded(c.assigned.Group, UnmovableSession{c.describe(status), string(status.Obstacle)})
		c.l.log.Warn("a session could not move to the new primary", "client", c.clientAddr, "user", c.startup.user,
			"reason", status.Obstacle)
	}
	if status.HasFailedToMove || errors.Is(context.Cause(c.assigned.ctx), errRoleLost) {
		c.l.count.roleLost.Add(1)
	}
	return err
}

// describeServer returns the assigned server, without a connection.
func (c *movableConn) describeServer() session.Server {
	t := c.assigned.Target
	agent := newAgent(c.l.source, t, c.startup.database)
	return session.Server{
		Address: t.Addr, Lifetime: c.assigned.ctx, Agent: agent, HasWorkers: t.HasWorkers,
		OnFaultSign: func(isLogin bool) {
			if isLogin {
				c.l.requestProbe(t.Node, c.startup.database)
			} else { // Ordinary SQL errors must not displace the database of a failed login.
				c.l.requestProbe(t.Node, "")
			}
		},
	}
}

// tryServer sends the startup packet to a server. If the server's sessions are held, it first waits for the outcome.
func (c *movableConn) tryServer(s *assignment, waitDeadline time.Time) (server *login.Server, err error) {
	ctx, cancel := context.WithDeadline(s.ctx, c.attemptDeadline(waitDeadline))
	defer cancel()
	if err := c.resumption.checkServer(s.Target); err != nil {
		return nil, err
	}
	if h := c.l.holds.register(c, s.key()); h != nil && h.Operation != "" {
		c.l.holds.unregister(c)
		select {
		case <-h.Context.Done():
		case <-ctx.Done():
		}
		return nil, errStopping
	}
	if c.l.source.Stopping(ctx, s.Target) {
		return nil, errStopping
	}
	defer c.watchLogin(s.Node).Stop()
	server, err = c.startLogin(ctx, s.Addr)
	if refusal, isRefused := errors.AsType[login.Refusal](err); isRefused && !s.isTemporary(refusal.AsError().Code) {
		err = fmt.Errorf("%w: %w", errClient, err)
	}
	return server, err
}

// startLogin connects to a server, unless its access policy forbids that. The connection has TLS exactly if the client
// uses it, and has the deadline of ctx.
func (c *movableConn) startLogin(ctx context.Context, address string) (*login.Server, error) {
	policy, err := c.l.policies.get(ctx, address)
	if err != nil {
		return nil, err
	}
	if c.usesTLS && policy.RestrictsTLS {
		hint := "Connect again. The proxy now passes TLS through."
		if c.isFromGateway {
			hint = "Run the gateway without --ca, so that TLS reaches from the application to PostgreSQL."
		}
		return nil, login.Refusal{Message: errorResponse(stateInvalidAuthorization, RestrictedTLSReason, hint)}
	}
	if c.usesTLS && len(policy.Curves) > 0 && !slices.Contains(policy.Curves, c.tlsCurve) {
		return nil, login.Refusal{Message: errorResponse(stateInvalidAuthorization,
			fmt.Sprintf("PostgreSQL does not accept the key exchange %s", c.tlsCurve),
			"Connect again. If that fails too, give all servers the same ssl_groups or ssl_ecdh_curve.")}
	}
	var config *tls.Config
	encryption := access.Unencrypted
	if c.usesTLS {
		encryption = access.TLS
		// The source has no certificates once new sessions pass through.
		config = cmp.Or(c.l.moveSource.Certificates(ctx), c.certificates).buildConfigForServer(address, c.tlsVersion)
	}
	tcp, err := c.l.connect(ctx, address)
	if err != nil {
		return nil, err
	}
	if err := c.checkAccess(policy, tcp, encryption, c.startup); err != nil {
		_ = tcp.Close()
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	_ = tcp.SetDeadline(deadline)
	defer context.AfterFunc(ctx, func() { _ = tcp.SetDeadline(expiredDeadline) })() // A hung server may be replaced.
	server, err := login.Start(newRawConn(tcp), config, c.packet.raw)
	if err != nil {
		_ = tcp.Close()
	} else if config != nil && config.VerifyConnection != nil { // The node has revocation lists for the servers.
		chain := slices.Concat(server.Conn.(*tls.Conn).ConnectionState().VerifiedChains...)
		go closeWhenRevoked(context.WithoutCancel(ctx), c.l.moveSource, tcp, chain)
	}
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" &&
		c.tlsVersion == tls.VersionTLS12 {
		err = login.Refusal{Message: errorResponse(stateInvalidAuthorization,
			"PostgreSQL does not accept TLS 1.2 with AES-256-GCM", "Connect with TLS 1.3.")}
	}
	return server, err
}

// logIn authenticates the client. The server limits its duration: it hangs up after its authentication_timeout.
func (c *movableConn) logIn(server *login.Server) (err error) {
	defer c.watchLogin(c.assigned.Node).Stop()
	ctx, cancel := context.WithCancel(c.assigned.ctx)
	defer cancel()
	go func() {
		defer cancel()
		_ = poll.Until(ctx, time.Second, func() (bool, error) { return HasPeerClosed(server.Conn) })
		poll.Sleep(ctx, lingerTime) // The server's refusal may still be unread.
	}()
	_ = server.SetDeadline(time.Time{})
	setDeadline(c.ctx, c.client, time.Time{})
	defer context.AfterFunc(ctx, func() { _, _ = c.client.SetDeadline(expiredDeadline), server.Close() })()
	client := login.Client{Conn: &timedConn{c.stream, loginStallLimit, &c.hasStalledLogin}}
	client.FindVerifier = func(salt string, matchesProof func(login.Verifier) bool) (login.Verifier, error) {
		request := VerifierRequest{Node: c.assigned.Node, Role: []byte(c.startup.user), Salt: salt}
		return c.l.verifiers.find(ctx, c.l.moveSource, request, matchesProof)
	}
	if c.resumption != nil {
		c.credential, err = client.Redeem(server, c.resumption.Ticket, time.Now())
		return err
	}
	if c.usesTLS && !c.isFromGateway { // A gateway's client cannot bind its login to this connection.
		client.Certificate = c.certificates.server.Leaf
	}
	c.credential, err = client.LogIn(server)
	return err
}

// watchLogin requests a probe of a server unless the timer is stopped soon. PostgreSQL sends AuthenticationOk only with
// its first ReadyForQuery, so a backend that hangs at its start seems to hang in the authentication.
func (c *movableConn) watchLogin(server fsm.NodeID) *time.Timer {
	return time.AfterFunc(session.SlowLogin, func() { c.l.requestProbe(server, c.startup.database) })
}

// reportLoginFailure sends the client PostgreSQL's own error if there is one, and returns err.
func (c *movableConn) reportLoginFailure(err error) error {
	setDeadline(c.ctx, c.client, time.Now().Add(lingerTime))
	switch refusal, isRefused := errors.AsType[login.Refusal](err); {
	case errors.Is(err, errNoServer):
		c.l.count.addRefusal(RefusedNoServer)
		_, _ = c.stream.Write(errorResponse(stateCannotConnectNow, err.Error(), noServerHint))
	case isRefused:
		c.logRefusal(refusal.AsError())
		_, _ = c.stream.Write(refusal.Message)
	case c.resumption != nil:
		_ = wire.Write(c.stream, wire.NewFatal(stateConnectionFailure, err.Error(), ""))
	default:
		_ = wire.Write(c.stream, wire.NewFatal(stateConnectionFailure, "the proxy could not complete the login", ""))
	}
	return err
}

// logRefusal logs the error that has ended a login, because PostgreSQL's log omits the client's address.
func (c *movableConn) logRefusal(failure *pgconn.PgError) {
	c.l.log.Warn("a login through the proxy was refused", "client", c.clientAddr, "user", c.startup.user,
		"database", c.startup.database, "sqlstate", failure.Code, "reason", failure.Message)
}

func (c *movableConn) describe(status session.Status) SessionInfo {
	return SessionInfo{
		Client: c.clientAddr.String(), User: c.startup.user, Database: c.startup.database, PID: status.PID,
	}
}

// IsStopping implements session.Route.
func (c *movableConn) IsStopping(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, c.l.ConnectTimeout)
	defer cancel()
	// A reader is asked only during a major upgrade, which stops every server.
	return c.assigned.ctx.Err() != nil || c.l.Kind == Standby || c.l.source.Stopping(ctx, c.assigned.Target)
}

// AwaitSuccessor implements session.Route.
func (c *movableConn) AwaitSuccessor(ctx context.Context, operation string) (session.Server, error) {
	if c.l.Kind == Standby {
		return c.awaitServerForReader(ctx, operation)
	}
	old := c.assigned
	t, err := c.l.balancer.awaitTarget(ctx, func(t Target) bool {
		return t.Group == old.Group && old.Epoch.Less(t.Epoch) && !t.Draining && !t.IsOpening
	})
	if err != nil {
		return session.Server{}, errors.New("there was no new primary in time")
	}
	if t.PromotedBy != operation {
		return session.Server{}, errors.New("the switchover or restart has turned into a failover")
	}
	next, _ := c.l.balancer.assignExcept(c.ctx, func(other Target) bool { return other.key() != t.key() })
	return c.reassign(next)
}

// reassign replaces the session's assignment. It fails if next is nil.
func (c *movableConn) reassign(next *assignment) (session.Server, error) {
	if next == nil {
		return session.Server{}, errRoleLost
	}
	old := c.assigned
	old.release()
	next.describe.Store(old.describe.Load())
	next.hasGateway.Store(old.hasGateway.Load())
	c.assigned = next
	c.l.holds.register(c, next.key())
	c.followPrimary(next, followDelay, maxFollowRetries)
	return c.describeServer(), nil
}

// LogIn implements session.Route.
func (c *movableConn) LogIn(ctx context.Context, address string) (net.Conn, error) {
	server, err := c.startLogin(ctx, address)
	if err != nil {
		return nil, err
	}
	if err = cmp.Or(c.credential.Repeat(server), server.SetDeadline(time.Time{})); err != nil {
		_ = server.Close()
	}
	return server, err
}
