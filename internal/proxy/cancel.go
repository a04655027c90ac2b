package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"regexp"
	"sync"
	"time"

	"matriarch/internal/proxy/session"
)

const (
	// maxCancelsPerServer limits the concurrent connections that forward cancel requests to one server. The limit is
	// needed because a cancel request for an unknown session goes to every server.
	maxCancelsPerServer = 32
	// remnantLifetime is how long the proxy recognizes the key of a session that has ended during a request. Drivers
	// such as pgx close the connection and cancel at the same time.
	remnantLifetime = 30 * time.Second
)

// hidesWarnings matches a startup packet that suppresses warnings, by a parameter of its own or within "options".
var hidesWarnings = regexp.MustCompile(`(?i)client.min.messages.(error|fatal|panic)`)

// newAgent returns the means to ask about the backends of a server.
func (l *listener) newAgent(t Target) session.Agent {
	return func(ctx context.Context, q session.Question, pid uint32) session.Answer {
		return l.source.AskAboutBackend(ctx,
			BackendQuestion{Question: q, Node: t.Node, Group: t.Group, PID: pid, MayBeStandby: t.Epoch.IsZero()})
	}
}

// acceptCancels lets cancel requests find a session until end is called. The route is nil if the session's login cannot
// be repeated.
func (l *listener) acceptCancels(s *session.Session, route session.Route) (end func()) {
	l.cancellable.Store(s, route)
	return func() {
		if remnant := s.Remnant(); remnant != nil {
			l.cancellable.Store(remnant, nil)
			time.AfterFunc(remnantLifetime, func() { l.cancellable.Delete(remnant) })
		}
		l.cancellable.Delete(s)
	}
}

// Cancel cancels the query of the session whose client has this process ID and secret key. It reports whether the proxy
// knows such a session.
func (p *Proxy) Cancel(ctx context.Context, key []byte) (isFound bool) {
	for _, l := range p.listeners {
		isFound = isFound || l.cancelSession(ctx, key)
	}
	return isFound
}

func (l *listener) cancelSession(ctx context.Context, key []byte) (isFound bool) {
	for candidate, value := range l.cancellable.Range {
		if s := candidate.(*session.Session); s.HasCancelKey(key) {
			route, _ := value.(session.Route)
			s.Cancel(ctx, route, func(address string, key []byte) bool { return l.sendCancel(ctx, address, key) })
			return true
		}
	}
	return false
}

// forwardCancel passes a cancel request to its session, or else to every server on which that process is not
// committing. It waits until the servers have processed the request, because the client takes the closing of its
// connection as confirmation.
func (v *clientConn) forwardCancel() error {
	v.l.count.cancels.Add(1)
	key := v.packet.raw[packetHeaderLen:]
	if v.l.MovesSessions && (v.l.cancelSession(v.ctx, key) || v.l.moveSource.BroadcastCancel(v.ctx, key)) {
		return nil
	}
	var wg sync.WaitGroup
	for _, t := range v.l.balancer.listTargets() {
		wg.Go(func() {
			agent, pid := v.l.newAgent(t), binary.BigEndian.Uint32(key)
			// The proxy cannot see when this commit ends, so waiting for it could cancel the next statement.
			activity := session.AwaitCancellable(v.ctx, 0, func() session.Answer {
				return agent.AskWithin(v.ctx, session.ActivityTimeout, session.AskActivity, pid)
			})
			if !activity.IsCommitting() {
				v.l.sendCancel(v.ctx, t.Addr, key)
			}
		})
	}
	wg.Wait()
	return nil
}

// sendCancel implements session.SendCancel.
func (l *listener) sendCancel(ctx context.Context, address string, key []byte) (isPending bool) {
	ctx, cancel := context.WithTimeout(ctx, l.ConnectTimeout)
	defer cancel()
	release, err := l.cancels.Acquire(ctx, address, maxCancelsPerServer)
	if err != nil {
		l.log.Debug("could not forward a cancel request", "server", address, "error", err)
		return false
	}
	defer release()
	server, err := l.connect(ctx, address)
	if err != nil {
		l.log.Debug("could not forward a cancel request", "server", address, "error", err)
		return false
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { _ = server.SetDeadline(expiredDeadline) })()
	header := binary.BigEndian.AppendUint32(nil, uint32(packetHeaderLen+len(key)))
	_, err = server.Write(append(binary.BigEndian.AppendUint32(header, codeCancel), key...))
	if err == nil {
		_, err = io.CopyN(io.Discard, server, 1) // Wait until PostgreSQL closes the connection.
	}
	return !errors.Is(err, io.EOF)
}
