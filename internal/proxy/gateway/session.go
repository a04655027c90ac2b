package gateway

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"matriarch/internal/proxy"
	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

const (
	bufferSize = 32 << 10
	// startupTimeout is the default of PostgreSQL's authentication_timeout.
	startupTimeout = time.Minute
	// resumeTimeout is how long a session that was handed off waits for a node, and outlasts a switchover's pause.
	resumeTimeout = 30 * time.Second
	// delayedCancelWait lets a query reach its backend, which would ignore an earlier cancel request.
	delayedCancelWait = 50 * time.Millisecond

	stateInvalidAuthorization = "28000"
)

// session is a client's session through a verifying gateway. It outlasts its connections to the nodes.
type session struct {
	tcp    *net.TCPConn
	client net.Conn // tcp, or the TLS connection on top of it
	// request is what the next node gets first: the client's packet, or else a handoff.
	request     []byte
	isHandedOff bool
	cancelKey   string // the process ID and secret key that the client has
	unread      []byte // what the client has sent, and the last node has returned
}

// link is a verified connection to a node.
type link struct {
	*tls.Conn
	tcp  *net.TCPConn
	node *node
}

// serveVerified relays a client's session until it ends, through one node after another.
func (r *router) serveVerified(ctx context.Context, client *net.TCPConn) {
	defer proxy.CloseGracefully(client)
	defer context.AfterFunc(ctx, func() { _ = client.Close() })()
	_ = client.SetDeadline(time.Now().Add(startupTimeout))
	first, err := proxy.ReadClientRequest(client, r.clientTLS)
	if err != nil {
		return
	}
	if first.IsPlainLogin && !r.allowsPlainText && !client.LocalAddr().(*net.TCPAddr).IP.IsLoopback() {
		refusal := wire.NewFatal(stateInvalidAuthorization, "the gateway accepts plain text only on loopback", "")
		refusal.Hint = "Connect with sslmode=require, or start the gateway with --allow-plain-text."
		_ = wire.Write(first.Conn, refusal)
		return
	}
	r.awaitHandoff(ctx, first.CancelKey)
	s := &session{tcp: client, client: first.Conn, request: first.Packet}
	for {
		_ = client.SetDeadline(time.Time{})
		l, err := r.connectSession(ctx, s)
		if err != nil {
			if s.isHandedOff && ctx.Err() == nil {
				r.log.Warn("a session could not move to another node", "client", client.RemoteAddr(), "error", err)
			}
			return
		}
		if !s.relay(l) {
			return
		}
	}
}

// awaitHandoff delays a cancel request while no proxy has its session. The query that it means has waited as well.
func (r *router) awaitHandoff(ctx context.Context, cancelKey []byte) {
	if handoff, isRunning := r.handoffs.Load(string(cancelKey)); isRunning && cancelKey != nil {
		<-handoff.(context.Context).Done()
		poll.Sleep(ctx, delayedCancelWait)
	}
}

// connectSession sends the session's request to a node. If a handoff fails for good, the client gets the reason.
func (r *router) connectSession(ctx context.Context, s *session) (l link, err error) {
	if s.isHandedOff {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, resumeTimeout)
		defer cancel()
		r.handoffs.Store(s.cancelKey, ctx)
		defer r.handoffs.Delete(s.cancelKey)
	}
	var refusal wire.Message
	err = r.tryNodes(ctx, s.tcp, func(attemptCtx context.Context, n *node) (err error) {
		l, refusal, err = r.sendRequest(attemptCtx, n, s)
		return err
	})
	switch {
	case refusal != nil:
		_, _ = s.client.Write(refusal)
		return l, refusal.AsError()
	case err != nil && s.isHandedOff && ctx.Err() != nil:
		_ = wire.Write(s.client, proxy.NewHandoffFailure(err.Error()))
	}
	return l, err
}

// sendRequest connects a session to one node. The session may try again after an error, because a proxy gets no message
// of the client before it has confirmed the handoff. A refusal is final.
func (r *router) sendRequest(ctx context.Context, n *node, s *session) (l link, refusal wire.Message, err error) {
	l.node = n
	l.tcp, err = n.dial(ctx)
	if err != nil {
		return l, nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = l.tcp.Close() })
	l.Conn, err = proxy.ConnectAsGateway(ctx, l.tcp, r.trust.buildConfig(n.host))
	if err == nil {
		_, err = l.Write(s.request)
	} else if ctx.Err() == nil { // The watch may first have to report a new CA.
		time.AfterFunc(lateAnswer, func() { n.setWatch(nil) })
	}
	if err == nil && s.isHandedOff {
		refusal, err = awaitResumption(l)
	}
	if !stop() {
		return l, nil, ctx.Err()
	}
	if err != nil || refusal != nil {
		_ = l.tcp.Close()
	}
	return l, refusal, err
}

func awaitResumption(server io.Reader) (refusal wire.Message, _ error) {
	answer, err := wire.Read(server, bufferSize)
	switch {
	case err != nil || answer.Type() == wire.TypeResumed:
		return nil, err
	case proxy.IsTemporaryRefusal(answer.AsError().Code):
		return nil, answer.AsError()
	}
	return answer, nil
}

// relay copies the session's messages in both directions. It returns true if the node has handed the session off.
func (s *session) relay(l link) (isHandedOff bool) {
	defer l.tcp.Close()
	sessions := l.node.sessions.Load()
	sessions.count.Add(1)
	defer sessions.count.Add(-1)
	abort := func() {
		_ = l.tcp.SetLinger(0) // A host that returns must not receive a statement that the client has given up.
		_, _ = l.tcp.Close(), s.tcp.SetDeadline(time.Now())
	}
	stop := context.AfterFunc(sessions.ctx, abort)
	defer stop()
	fromClient, sent := io.MultiReader(bytes.NewReader(s.unread), s.client), make(chan struct{})
	s.request, s.unread = nil, nil
	go func() {
		defer close(sent)
		_, _ = io.Copy(l, wire.ReaderFunc(func(p []byte) (int, error) {
			n, err := fromClient.Read(p)
			if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded) {
				abort()
			}
			return n, err
		}))
		_ = l.CloseWrite()
	}()
	fromServer, err := s.forwardResponses(l)
	_ = s.tcp.SetReadDeadline(time.Now())
	if err == nil {
		err = s.receiveHandoff(fromServer)
	}
	_ = l.tcp.Close()
	<-sent
	return err == nil && stop()
}

// forwardResponses forwards the node's messages. It returns without an error when the node announces a handoff.
func (s *session) forwardResponses(l link) (fromServer *bufio.Reader, err error) {
	toClient := bufio.NewWriterSize(s.client, bufferSize)
	fromServer = bufio.NewReaderSize(wire.ReaderFunc(func(p []byte) (int, error) {
		if err := toClient.Flush(); err != nil {
			return 0, err
		}
		n, err := l.Read(p)
		l.node.received.Add(uint64(n))
		return n, err
	}), bufferSize)
	defer toClient.Flush()
	for {
		header, err := fromServer.Peek(wire.HeaderSize)
		if err != nil || header[0] == wire.TypeLeaving {
			return fromServer, err
		}
		size, err := wire.ParseSize(header)
		if err == nil && header[0] == 'K' { // BackendKeyData
			m, _ := fromServer.Peek(size) // Copy reports the error.
			s.cancelKey = string(wire.Message(m).Body())
		}
		if err == nil {
			err = wire.Copy(toClient, fromServer, size)
		}
		if err != nil {
			return nil, err
		}
	}
}

// receiveHandoff reads the node's last messages, which it sends once the gateway has shut down its sending side.
func (s *session) receiveHandoff(fromServer io.Reader) error {
	bodies := map[byte][]byte{}
	for bodies[wire.TypeUnread] == nil {
		m, err := wire.Read(fromServer, wire.MaxHandoffSize)
		if err != nil {
			return err
		}
		bodies[m.Type()] = m.Body()
	}
	s.request, s.unread = bodies[wire.TypeHandoff], bodies[wire.TypeUnread]
	s.isHandedOff = true
	return nil
}
