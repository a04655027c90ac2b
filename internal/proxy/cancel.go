package proxy

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"net"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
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

// newAgent returns the means to ask about one backend of a server.
func newAgent(source Source, t Target, database string) session.Agent {
	var confirmed map[fsm.GroupID]string // Only one goroutine asks AskSecondPhase.
	return func(ctx context.Context, question session.Question, pid uint32) session.Reply {
		q := BackendQuestion{
			Question: question, Node: t.Node, Group: t.Group, PID: pid, MayBeStandby: t.Epoch.IsZero(),
			Database: []byte(database),
		}
		reply := source.AskAboutBackend(ctx, q)
		if question != session.AskSecondPhase || reply.Answer != session.IsConfirmed {
			return reply.Reply
		}
		var calls sync.WaitGroup
		var isInDoubt atomic.Bool
		for group, id := range reply.CommitRecords {
			if confirmed[group] == id {
				continue
			}
			q := BackendQuestion{Question: session.AskReplicated, Group: t.Group, PID: pid, Participant: &group}
			calls.Go(func() {
				if source.AskAboutBackend(ctx, q).Answer == session.NoAnswer {
					isInDoubt.Store(true)
				}
			})
		}
		calls.Wait()
		if isInDoubt.Load() {
			return session.Reply{}
		}
		confirmed = reply.CommitRecords
		return reply.Reply
	}
}

// cancelTarget is a session or its remnant. The route is nil if the session's login cannot be repeated.
type cancelTarget struct {
	session *session.Session
	route   session.Route
}

// acceptCancels lets cancel requests find a session until end is called. The index is a hash of the session's key, so
// that the duration of a lookup reveals nothing about the secret.
func (l *listener) acceptCancels(s *session.Session, route session.Route) (end func()) {
	var hash [sha256.Size]byte
	s.OnCancelKey = func(key []byte) {
		hash = sha256.Sum256(key)
		l.cancellable.Store(hash, cancelTarget{s, route})
	}
	return func() {
		left := cancelTarget{session: s.Remnant()}
		if left.session == nil {
			l.cancellable.Delete(hash)
		} else if _, hasKey := l.cancellable.Load(hash); hasKey {
			l.cancellable.Store(hash, left)
			time.AfterFunc(remnantLifetime, func() { l.cancellable.CompareAndDelete(hash, left) })
		}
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
	value, isFound := l.cancellable.Load(sha256.Sum256(key))
	if isFound {
		target := value.(cancelTarget)
		target.session.Cancel(ctx, target.route, func(address string, key []byte, onSettled func()) {
			l.sendCancel(ctx, address, key, onSettled)
		})
	}
	return isFound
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
			agent, pid := newAgent(v.l.source, t, ""), binary.BigEndian.Uint32(key)
			// The proxy cannot see when this commit ends, so waiting for it could cancel the next statement.
			activity := session.AwaitCancellable(v.ctx, 0, func() session.Reply {
				return agent.AskWithin(v.ctx, session.ActivityTimeout, session.AskActivity, pid)
			})
			isUnchecked := activity == session.NoAnswer && v.l.MovesSessions // The mode pass promises nothing.
			if activity != session.AwaitsStandby && !isUnchecked {
				v.l.sendCancel(v.ctx, t.Addr, key, nil)
			}
		})
	}
	wg.Wait()
	return nil
}

// sendCancel implements session.SendCancel. If onSettled is nil, the connection does not outlast the call.
func (l *listener) sendCancel(ctx context.Context, address string, key []byte, onSettled func()) {
	ctx, cancel := context.WithTimeout(ctx, l.ConnectTimeout)
	defer cancel()
	var server *net.TCPConn
	release, err := l.cancels.Acquire(ctx, address, maxCancelsPerServer)
	if err == nil {
		defer release()
		server, err = l.connect(ctx, address)
	}
	if onSettled == nil {
		onSettled = func() {}
		if err == nil {
			defer server.Close()
		}
	}
	if err != nil {
		l.log.Debug("could not forward a cancel request", "server", address, "error", err)
		onSettled()
		return
	}
	go func() {
		defer cancel()
		defer onSettled()
		defer server.Close()
		if _, err := server.Write(newPacket(codeCancel, key)); err == nil {
			_, _ = io.CopyN(io.Discard, server, 1) // Wait until PostgreSQL closes the connection.
		}
	}()
	<-ctx.Done()
}
