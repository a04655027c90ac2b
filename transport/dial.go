package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"
)

// peerCurves lists the key exchanges between nodes. With Go's default, every handshake would also generate a P-384 key
// that no node selects.
var peerCurves = []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256}

// Dialer opens mutually authenticated TLS connections to the peer ports of other nodes. Timeout covers the TCP
// connection and the handshake together; zero means 5 s.
type Dialer struct {
	Network  Network
	Identity *NodeTLS
	Timeout  time.Duration
	// OnNewerIncarnation is called when an authenticated node of this cluster reports a higher incarnation, which means
	// that the cluster was recovered without this node. It must not block, and may be nil.
	OnNewerIncarnation func(peer Peer, incarnation uint64)
}

// Dial opens a connection of the given kind, which must not be KindJoin. The server must present a certificate of this
// cluster and, unless expectNodeID is empty, of that node. Host names are not checked. After a successful Dial the
// server has accepted this node too.
//
// The error wraps ErrForeignCluster, ErrOtherIncarnation, ErrOtherNode, ErrUntrusted, ErrRefused or a network error.
func (d *Dialer) Dial(ctx context.Context, kind Kind, addr, expectNodeID string) (net.Conn, error) {
	m, inc := d.Identity.cur.Load(), d.Identity.Incarnation()
	want := alpn(kind, m.self.ClusterID, inc)
	var peer Peer
	cfg := &tls.Config{
		MinVersion:           tls.VersionTLS13,
		CurvePreferences:     peerCurves,
		NextProtos:           []string{want, alpnIncarnation},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &m.leaf, nil },
		InsecureSkipVerify:   true, // VerifyConnection checks the chain; peers have no host names
		VerifyConnection: func(cs tls.ConnectionState) (err error) {
			peer, err = m.verifyServer(cs, want, expectNodeID)
			return err
		},
	}
	c, err := dialTLS(ctx, d.Network, addr, cfg, d.Timeout)
	if err == nil && c.ConnectionState().NegotiatedProtocol != want {
		c.raw.Close()
		err = fmt.Errorf("%w: the peer reported a different recovery number (raised by each 'matriarch recover') but "+
			"did not send it", ErrRefused)
	}
	if other, ok := errors.AsType[*incarnationError](err); ok {
		other.local = inc
		other.notifyIfNewer(d.OnNewerIncarnation, peer)
	}
	if err != nil {
		return nil, fmt.Errorf("could not connect to %s: %w", addr, m.explainHandshakeError(err))
	}
	c.peer, c.authenticated = peer, true
	return c, nil
}

// verifyServer checks the server's certificate and the protocol that it selected.
func (m *credentials) verifyServer(cs tls.ConnectionState, want, expectNodeID string) (Peer, error) {
	p, err := m.verify(cs)
	switch {
	case err != nil:
		return Peer{}, err
	case cs.NegotiatedProtocol == alpnIncarnation:
		return p, nil // The server has not yet proved that it has the key. It names its incarnation afterwards.
	case cs.NegotiatedProtocol != want:
		return Peer{}, fmt.Errorf("%w: the peer chose unexpected protocol %q", ErrRefused, cs.NegotiatedProtocol)
	case expectNodeID != "" && p.NodeID != expectNodeID:
		return Peer{}, fmt.Errorf("%w: expected node %s, found %s", ErrOtherNode, expectNodeID, p.NodeID)
	}
	return p, nil
}

// dialTLS connects to addr, completes the TLS handshake, and waits for the byte by which the server confirms the
// connection. It fails when ctx ends or the timeout passes.
func dialTLS(ctx context.Context, network Network, addr string, cfg *tls.Config, timeout time.Duration) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(timeout, defaultHandshakeTimeout))
	defer cancel()
	raw, err := network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	// A deadline in the past interrupts any pending read or write.
	stop := context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Unix(1, 0)) })
	t := tls.Client(raw, cfg)
	err = t.HandshakeContext(context.WithoutCancel(ctx))
	if err == nil && t.ConnectionState().NegotiatedProtocol == alpnIncarnation {
		_, err = t.Write([]byte{otherIncarnation})
	}
	if err == nil {
		err = readWelcome(t)
	}
	if !stop() {
		err = fmt.Errorf("handshake timed out: %w", ctx.Err())
	}
	if err != nil {
		raw.Close()
		return nil, err
	}
	return &conn{Conn: t, raw: raw}, nil
}

// IsUnreachable reports whether a request failed because no connection could be opened, or no answer came in time.
func IsUnreachable(err error) bool {
	op, isNetwork := errors.AsType[*net.OpError](err)
	return isNetwork && op.Op == "dial" || errors.Is(err, context.DeadlineExceeded)
}
