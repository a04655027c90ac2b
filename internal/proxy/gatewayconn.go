package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

// This file has the parts of the protocol that a verifying gateway speaks. That gateway sends a request with the code
// codeGateway, and begins a TLS handshake without waiting for an answer. Within TLS it sends one of a request for the
// status, a client's startup packet or cancel request, and a handoff.

// ConnectAsGateway makes the TLS handshake with a proxy.
func ConnectAsGateway(ctx context.Context, tcp *net.TCPConn, config *tls.Config) (*tls.Conn, error) {
	if _, err := tcp.Write(newPacket(codeGateway, nil)); err != nil {
		return nil, err
	}
	conn := tls.Client(newRawConn(tcp), config)
	return conn, conn.HandshakeContext(ctx)
}

// ClientRequest is the beginning of a client's connection to a gateway.
type ClientRequest struct {
	Conn      net.Conn // has TLS if the client has asked for it
	Packet    []byte   // a StartupMessage or a CancelRequest
	CancelKey []byte   // nil unless the packet is a CancelRequest
	// IsPlainLogin means that the client wants a session without TLS.
	IsPlainLogin bool
}

// ReadClientRequest declines GSSAPI, accepts TLS, and reads the packet that follows.
func ReadClientRequest(tcp *net.TCPConn, config *tls.Config) (ClientRequest, error) {
	var conn net.Conn = newRawConn(tcp)
	p, err := readPacket(conn)
	if err == nil && p.packetKind == wantEncryption && p.asksForGSS() {
		_, _ = conn.Write([]byte{'N'}) // The next read fails too.
		p, err = readPacket(conn)
	}
	request := ClientRequest{IsPlainLogin: p.packetKind == wantSession}
	if err == nil && (p.packetKind == wantEncryption || p.packetKind == wantTLS) {
		conn, p, err = acceptTLS(conn, p, config)
	}
	if err == nil && p.packetKind != wantSession && p.packetKind != wantCancel {
		err = errMalformed
	}
	if p.packetKind == wantCancel {
		request.CancelKey = p.raw[packetHeaderLen:]
	}
	request.Conn, request.Packet = conn, p.raw
	return request, err
}

// NewHandoffFailure returns the error that ends a session which could not continue at another proxy.
func NewHandoffFailure(reason string) *pgproto3.ErrorResponse {
	return wire.NewFatal(stateAdminShutdown, "terminating connection due to administrator command",
		"The session could not move to another node: "+reason+".")
}

// IsTemporaryRefusal reports whether a gateway should repeat a handoff that a proxy has answered with this SQLSTATE.
func IsTemporaryRefusal(sqlState string) bool {
	return slices.Contains([]string{stateCannotConnectNow, stateConnectionFailure, stateTooManyConnections}, sqlState)
}

var errNoGateways = errors.New("a verifying gateway needs the mode move, and the node's certificates")

// acceptGateway makes the TLS handshake with a verifying gateway, and reads the packet that follows.
func (v *clientConn) acceptGateway() (*movableConn, error) {
	c := &movableConn{clientConn: v, isFromGateway: true}
	if v.l.MovesSessions {
		c.certificates = v.l.moveSource.Certificates(v.ctx)
	}
	if c.certificates == nil {
		return nil, errNoGateways
	}
	if err := c.openStream(BuildConfigForClients(c.certificates.withCAs)); err != nil {
		return nil, err
	}
	if c.packet.packetKind == wantResume {
		return c, c.readResumption()
	}
	return c, nil
}
