package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"matriarch/internal/proxy"
	"matriarch/internal/util/tcpalive"
	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

// needsProbe reports whether the node has no watch, or a silent one.
func (n *node) needsProbe() bool {
	return n.watch.Load() == nil || time.Since(n.answeredAt) > lateAnswer
}

// setWatch closes the node's watch, unless that is conn.
func (n *node) setWatch(conn *net.TCPConn) {
	if former := n.watch.Swap(conn); former != nil && former != conn {
		_ = former.Close()
	}
}

// dial opens a connection for a session. If that fails or hangs, it gives up the watch, so that probes find the cause.
func (n *node) dial(ctx context.Context) (*net.TCPConn, error) {
	defer time.AfterFunc(lateAnswer, func() { n.setWatch(nil) }).Stop()
	conn, err := tcpalive.Dial(ctx, n.address, tcpalive.DefaultTimeout)
	if err != nil {
		n.setWatch(nil)
		return nil, err
	}
	return conn.(*net.TCPConn), nil
}

// probe asks a node for its status on a new connection. After the first answer, that connection is the node's watch.
func (r *router) probe(ctx context.Context, n *node) {
	deadline := time.Now().Add(probeTimeout)
	conn, err := (&net.Dialer{Deadline: deadline, KeepAlive: -1}).DialContext(ctx, "tcp", n.address)
	if err != nil {
		if failure := classifyDialError(err); failure != hostIsSilent {
			r.update(ctx, func() { n.recordAnswer(proxy.PortStatus{}, failure) })
		}
		return
	}
	tcp := conn.(*net.TCPConn)
	defer tcp.Close()
	defer context.AfterFunc(ctx, func() { _ = tcp.Close() })()
	_ = tcp.SetLinger(0) // The probes must not fill a firewall's table with closed connections.
	_ = tcp.SetDeadline(deadline)
	if r.port.IsWebPage {
		r.update(ctx, func() { n.recordAnswer(proxy.PortStatus{CanServe: true}, "") })
		return
	}
	r.update(ctx, n.recordHandshake)
	if failure := r.watchStatus(ctx, n, tcp); failure != "" {
		r.update(ctx, func() { n.recordAnswer(proxy.PortStatus{}, failure) })
	}
}

// watchStatus records a node's statuses until the connection ends. It returns a problem if the node has refused to give
// any.
func (r *router) watchStatus(ctx context.Context, n *node, tcp *net.TCPConn) (failure problem) {
	defer n.watch.CompareAndSwap(tcp, nil)
	var stream io.ReadWriter = tcp
	var err error
	var identity string
	failure = hasNoStatus
	isRevoked := func() bool { return false }
	if r.trust != nil {
		failure = acceptsNoGateway
		var conn *tls.Conn
		conn, err = proxy.ConnectAsGateway(ctx, tcp, r.trust.buildConfig(n.host))
		if err == nil {
			stream = conn
			presented := conn.ConnectionState().PeerCertificates
			identity = pki.NodeIDOf(presented[0]) // An operator's certificate has none, and nodes may share it.
			isRevoked = r.trust.watchRevocation(n.host, presented)
		}
	}
	if err == nil {
		err = proxy.WatchStatus(stream, func(status proxy.PortStatus) {
			if isRevoked() {
				_ = tcp.Close()
				return
			}
			lists := parseLists(status.CRLs)
			r.update(ctx, func() {
				if failure != "" && slices.Contains(r.nodes, n) {
					failure = ""
					n.setWatch(tcp)
					_ = tcp.SetDeadline(time.Time{})
				}
				if n.watch.Load() == tcp { // A replaced watch may deliver old statuses.
					n.recordAnswer(status, "")
					n.identity = identity
					n.revocations = cmp.Or(lists, n.revocations)
				}
			})
		})
	}
	switch {
	case errors.Is(err, tlspolicy.ErrRevoked) || isRevoked():
		return hasRevokedCertificate
	case errors.Is(err, os.ErrDeadlineExceeded):
		return ""
	case errors.Is(err, errUnknownCA):
		return hasUnknownCA
	}
	return failure
}

// classifyDialError separates silence from a refusal, which shows that the host is alive, and from a shortage on this
// host, which shows nothing about the node.
func classifyDialError(err error) problem {
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case syscall.ECONNREFUSED, syscall.ECONNRESET:
		return portIsClosed
	case syscall.EMFILE, syscall.ENFILE, syscall.EADDRNOTAVAIL, syscall.ENOBUFS, syscall.ENOMEM:
		return hasLocalShortage
	default:
		return hostIsSilent
	}
}
