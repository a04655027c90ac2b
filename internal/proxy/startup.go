package proxy

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"

	"matriarch/internal/proxy/wire"
)

// packetKind is the type of request in a client's startup packet.
type packetKind int

const (
	wantSession    packetKind = iota // an unencrypted StartupMessage
	wantEncryption                   // an SSLRequest or GSSENCRequest, to which the server responds with one byte
	wantCancel                       // a CancelRequest
	wantTLS                          // a TLS handshake without an SSLRequest (sslnegotiation=direct)
	wantStatus                       // a gateway's request for the PortStatus
	wantGateway                      // a verifying gateway's request for TLS, which has no response
	wantResume                       // the resumption of a session that another proxy has handed off
)

// packet is one startup packet, or the first bytes of a TLS handshake, as received.
type packet struct {
	packetKind
	raw []byte
}

const (
	codeCancel = 80877102
	codeSSL    = 80877103
	codeGSS    = 80877104
	// Matriarch's own codes are in the range that PostgreSQL reserves for special requests.
	codeStatus  = 1234<<16 | 6433
	codeGateway = 1234<<16 | 6434
	codeResume  = 1234<<16 | 6435

	packetHeaderLen = 8     // bytes of the length and the request code, both big-endian
	maxPacketLen    = 10000 // PostgreSQL's MAX_STARTUP_PACKET_LENGTH
	minCancelLen    = 16
	maxCancelLen    = 12 + 256 // the secret key has up to 256 bytes since protocol 3.2
	tlsHandshake    = 0x16     // first byte of a ClientHello; no valid packet length begins with it
)

var errMalformed = errors.New("not a PostgreSQL startup packet")

// readPacket reads exactly one startup packet, or the first bytes of a TLS handshake, and no further bytes.
func readPacket(r io.Reader) (packet, error) {
	head := make([]byte, packetHeaderLen)
	if _, err := io.ReadFull(r, head); err != nil {
		return packet{}, fmt.Errorf("could not read the startup packet: %w", err)
	}
	if head[0] == tlsHandshake {
		return packet{wantTLS, head}, nil
	}
	n, code := binary.BigEndian.Uint32(head), binary.BigEndian.Uint32(head[4:])
	p := packet{raw: head}
	least, most := uint32(packetHeaderLen), uint32(maxPacketLen)
	switch code {
	case codeSSL, codeGSS:
		p.packetKind, most = wantEncryption, packetHeaderLen
	case codeStatus:
		p.packetKind, most = wantStatus, packetHeaderLen
	case codeGateway:
		p.packetKind, most = wantGateway, packetHeaderLen
	case codeResume:
		p.packetKind = wantResume
	case codeCancel:
		p.packetKind = wantCancel
		least = minCancelLen
		most = maxCancelLen
	}
	if n < least || n > most {
		return packet{}, fmt.Errorf("%w: code %d with a length of %d bytes", errMalformed, code, n)
	}
	p.raw = append(p.raw, make([]byte, n-packetHeaderLen)...)
	if _, err := io.ReadFull(r, p.raw[packetHeaderLen:]); err != nil {
		return packet{}, fmt.Errorf("could not read the startup packet: %w", err)
	}
	return p, nil
}

func newPacket(code uint32, body []byte) []byte {
	length := binary.BigEndian.AppendUint32(nil, uint32(packetHeaderLen+len(body)))
	return append(binary.BigEndian.AppendUint32(length, code), body...)
}

// replayingConn first returns the bytes that were read ahead.
type replayingConn struct {
	net.Conn
	in io.Reader
}

func (c replayingConn) Read(p []byte) (int, error) { return c.in.Read(p) }

// acceptTLS completes the handshake that a packet asks for or begins, and reads the packet that follows.
func acceptTLS(conn net.Conn, request packet, config *tls.Config) (*tls.Conn, packet, error) {
	isDirect := request.packetKind == wantTLS
	if isDirect {
		conn = replayingConn{conn, io.MultiReader(bytes.NewReader(request.raw), conn)}
	} else if request.packetKind == wantEncryption {
		_, _ = conn.Write([]byte{'S'}) // The handshake fails too.
	}
	encrypted := tls.Server(conn, config)
	next, err := readPacket(encrypted)
	if err == nil && isDirect && encrypted.ConnectionState().NegotiatedProtocol != alpnProtocol {
		err = errMalformed
	}
	return encrypted, next, err
}

func (p packet) asksForGSS() bool { return binary.BigEndian.Uint32(p.raw[4:]) == codeGSS }

// startupParameters is what the proxy needs to know of a StartupMessage, which the server receives unchanged.
type startupParameters struct {
	user, database string
	isReplication  bool
	// isPhysicalReplication selects the rules for the database "replication" in pg_hba.conf.
	isPhysicalReplication bool
}

// trueValue matches PostgreSQL's spellings of true.
var trueValue = regexp.MustCompile(`(?i)^(t|tr|tru|true|y|ye|yes|on|1)$`)

// parseStartup reads a StartupMessage of any minor version as PostgreSQL does.
func parseStartup(raw []byte) (p startupParameters, _ error) {
	const maxNameLength = 63
	fields := strings.Split(string(raw[packetHeaderLen:]), "\x00")
	if binary.BigEndian.Uint16(raw[4:]) != 3 || len(fields)%2 != 0 {
		return p, errMalformed
	}
	var isLogical bool
	for pair := range slices.Chunk(fields, 2) {
		switch value := strings.Clone(pair[1][:min(len(pair[1]), maxNameLength)]); pair[0] {
		case "user":
			p.user = value
		case "database":
			p.database = value
		case "replication":
			p.isReplication = !slices.Contains([]string{"false", "off", "no", "0"}, value)
			isLogical = isLogical || value == "database"
			p.isPhysicalReplication = !isLogical && trueValue.MatchString(value)
		}
	}
	p.database = cmp.Or(p.database, p.user)
	return p, nil
}

// The SQLSTATE codes that the proxy sends to clients or recognizes in a server's response.
const (
	stateAdminShutdown        = "57P01" // admin_shutdown
	stateCannotConnectNow     = "57P03" // cannot_connect_now
	stateConnectionFailure    = "08006" // connection_failure
	stateTooManyConnections   = "53300" // too_many_connections
	stateInvalidAuthorization = "28000" // invalid_authorization_specification: no entry in pg_hba.conf
)

// errorResponse encodes a FATAL ErrorResponse message, such as PostgreSQL sends when it refuses a session.
func errorResponse(sqlState, message, hint string) []byte {
	response := wire.NewFatal(sqlState, message, "")
	response.Hint = hint
	encoded, _ := response.Encode(nil) // This fails only for a message of 1 GB.
	return encoded
}

const (
	responseHeaderLen   = 5 // bytes of a message's type and length
	maxErrorResponseLen = 16 << 10
)

// serverResponse is a server's first message in a session. It contains the whole message for an ErrorResponse, and only
// the message header otherwise.
type serverResponse struct {
	raw            []byte
	state, message string // SQLSTATE and message text of an ErrorResponse
}

// readResponse reads the server's first message after an unencrypted StartupMessage.
func readResponse(r io.Reader) (serverResponse, error) {
	head := make([]byte, responseHeaderLen)
	if _, err := io.ReadFull(r, head); err != nil {
		return serverResponse{}, fmt.Errorf("could not read the server's response: %w", err)
	}
	n := binary.BigEndian.Uint32(head[1:])
	if head[0] != 'E' || n < 4 || n > maxErrorResponseLen {
		return serverResponse{raw: head}, nil
	}
	a := serverResponse{raw: append(head, make([]byte, n-4)...)}
	if _, err := io.ReadFull(r, a.raw[responseHeaderLen:]); err != nil {
		return serverResponse{}, fmt.Errorf("could not read the server's response: %w", err)
	}
	failure := wire.Message(a.raw).AsError()
	a.state, a.message = failure.Code, failure.Message
	return a, nil
}
