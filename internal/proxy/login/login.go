// Package login logs a client in to PostgreSQL in such a way that the proxy can repeat the login on another server.
//
// The proxy runs one SCRAM exchange with the client and another with the server. It recovers the ClientKey from the
// client's proof, and presents that key even if it is wrong, so PostgreSQL decides and logs every login. SCRAM
// libraries take only passwords, so both halves are implemented here.
package login

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

// maxMessageSize limits the messages of a login, in bytes.
const maxMessageSize = 16 << 10

// ErrOtherMethod means that the server wants neither SCRAM nor trust. The client has received that request, and the
// caller must relay the rest of the login.
var ErrOtherMethod = errors.New("the authentication method is neither SCRAM nor trust")

var errOtherLogin = errors.New("the server has another protocol version or login method")

// Refusal is an ErrorResponse that ends a login.
type Refusal struct{ wire.Message }

func (r Refusal) Error() string { return r.AsError().Error() }

// Server is a connection to PostgreSQL that has received a startup packet.
type Server struct {
	net.Conn
	negotiation wire.Message // the server's NegotiateProtocolVersion, if any
	request     wire.Message // the last authentication request
}

// Start sends a startup packet, and reads the server's first request. It uses TLS exactly if config is not nil.
func Start(conn net.Conn, config *tls.Config, startup []byte) (*Server, error) {
	if config != nil {
		answer := make([]byte, 1)
		if err := wire.Write(conn, &pgproto3.SSLRequest{}); err != nil {
			return nil, err
		}
		if _, err := conn.Read(answer); err != nil || answer[0] != 'S' {
			return nil, errors.Join(errors.New("the server has not accepted TLS"), err)
		}
		conn = tls.Client(conn, config)
	}
	s := &Server{Conn: conn}
	if _, err := s.Write(startup); err != nil {
		return nil, err
	}
	return s, s.readRequest()
}

func (s *Server) readRequest() error {
	for {
		m, err := wire.Read(s, maxMessageSize)
		switch {
		case err != nil:
			return err
		case m.Type() == 'E':
			return Refusal{m}
		case m.Type() == 'v' && s.request == nil:
			s.negotiation = m
		case m.Type() == 'R' && len(m.Body()) >= 4:
			s.request = m
			return nil
		default:
			return wire.ErrMalformed
		}
	}
}

func (s *Server) hasRequested(kind uint32) bool {
	return binary.BigEndian.Uint32(s.request.Body()) == kind
}

// respond answers the last request, and returns the data of the next one, which must be of the given kind.
func (s *Server) respond(response pgproto3.Message, kind uint32) ([]byte, error) {
	if err := wire.Write(s, response); err != nil {
		return nil, err
	}
	if err := s.readRequest(); err != nil {
		return nil, err
	}
	if !s.hasRequested(kind) {
		return nil, wire.ErrMalformed
	}
	return s.request.Body()[4:], nil
}

func (s *Server) offers(name string) bool {
	var request pgproto3.AuthenticationSASL
	return request.Decode(s.request.Body()) == nil && slices.Contains(request.AuthMechanisms, name)
}

// beginSCRAM obtains the server's challenge.
func (s *Server) beginSCRAM() (exchange, error) {
	e, chosen := exchange{header: headerNoBinding, nonce: rand.Text()}, mechanism
	if conn, usesTLS := s.Conn.(*tls.Conn); usesTLS && s.offers(mechanismWithBinding) {
		e.binding = hashCertificate(conn.ConnectionState().PeerCertificates[0])
		if e.binding != nil {
			e.header, chosen = headerWithBinding, mechanismWithBinding
		}
	}
	e.first = "n=,r=" + e.nonce
	challenge, err := s.respond(&pgproto3.SASLInitialResponse{AuthMechanism: chosen, Data: []byte(e.header + e.first)},
		pgproto3.AuthTypeSASLContinue)
	if err == nil {
		err = e.acceptServerFirst(string(challenge))
	}
	return e, err
}

// finishSCRAM proves the ClientKey, and checks the server's signature.
func (s *Server) finishSCRAM(e exchange, c *Credential) error {
	t := e.buildTranscript()
	proof := t.xorWithSignature(c.clientKey, sha256.Sum256(c.clientKey[:]))
	signature, err := s.respond(&pgproto3.SASLResponse{Data: []byte(e.buildFinalWithoutProof() + ",p=" +
		encode(proof[:]))},
		pgproto3.AuthTypeSASLFinal)
	if err != nil {
		return err
	}
	if !hmac.Equal(signature, t.buildServerFinal(c.serverKey)) {
		return errors.New("the server's SCRAM signature is wrong")
	}
	return s.readRequest()
}

// Credential can repeat a login. It is as good as the password wherever the same verifier is stored.
type Credential struct {
	clientKey, serverKey Key
	salt                 string // empty after a login by trust
	negotiation          wire.Message
}

// Clear erases the keys.
func (c *Credential) Clear() { *c = Credential{} }

// Repeat logs in to another server, up to and including AuthenticationOk.
func (c *Credential) Repeat(s *Server) error {
	if !bytes.Equal(c.negotiation, s.negotiation) || s.offers(mechanism) != (c.salt != "") {
		return errOtherLogin
	}
	if c.salt != "" {
		e, err := s.beginSCRAM()
		if err == nil {
			err = s.finishSCRAM(e, c)
		}
		if err != nil {
			return err
		}
	}
	if !s.hasRequested(pgproto3.AuthTypeOk) {
		return ErrOtherMethod
	}
	return nil
}

// Client is a connection whose startup packet has been read.
type Client struct {
	net.Conn
	Certificate *x509.Certificate // what the proxy presented; nil without TLS
	// FindVerifier returns the role's verifier with the given salt, or a random one if there is none. It may return a
	// cached verifier if matchesProof accepts that.
	FindVerifier func(salt string, matchesProof func(Verifier) bool) (Verifier, error)
}

// LogIn authenticates the client to the server, up to and including AuthenticationOk. The caller reports any error to
// the client.
func (c Client) LogIn(s *Server) (*Credential, error) {
	credential := &Credential{negotiation: s.negotiation}
	_, err := c.Write(s.negotiation)
	if err == nil && s.offers(mechanism) {
		err = c.runSCRAM(s, credential)
	}
	if err == nil {
		_, err = c.Write(s.request)
	}
	if err == nil && !s.hasRequested(pgproto3.AuthTypeOk) {
		err = ErrOtherMethod
	}
	if err != nil {
		credential.Clear()
	}
	return credential, err
}

func (c Client) ask(request, response pgproto3.Message) error {
	if err := wire.Write(c, request); err != nil {
		return err
	}
	m, err := wire.Read(c, maxMessageSize)
	if err == nil && (m.Type() != 'p' || response.Decode(m.Body()) != nil) {
		return wire.ErrMalformed
	}
	return err
}

func (c Client) runSCRAM(s *Server, credential *Credential) error {
	offered, binding := []string{mechanism}, hashCertificate(c.Certificate)
	if binding != nil {
		offered = []string{mechanismWithBinding, mechanism}
	}
	var first pgproto3.SASLInitialResponse
	if err := c.ask(&pgproto3.AuthenticationSASL{AuthMechanisms: offered}, &first); err != nil {
		return err
	}
	withClient, err := acceptClientFirst(first.AuthMechanism, string(first.Data), binding)
	if err != nil {
		return err
	}
	withServer, err := s.beginSCRAM()
	if err != nil {
		return err
	}
	withClient.salt = withServer.salt
	var final pgproto3.SASLResponse
	if err := c.ask(&pgproto3.AuthenticationSASLContinue{Data: []byte(withClient.buildServerFirst())},
		&final); err != nil {
		return err
	}
	proof, err := withClient.acceptClientFinal(string(final.Data))
	if err != nil {
		return err
	}
	t := withClient.buildTranscript()
	if err := c.passProof(s, withServer, t, proof, credential); err != nil {
		return err
	}
	return wire.Write(c, &pgproto3.AuthenticationSASLFinal{Data: t.buildServerFinal(credential.serverKey)})
}

// passProof recovers the credential from a client's proof of the transcript t, and proves it to the server.
func (c Client) passProof(s *Server, withServer exchange, t transcript, proof Key, credential *Credential) error {
	verifier, err := c.FindVerifier(withServer.salt, func(v Verifier) bool {
		clientKey := t.xorWithSignature(proof, v.StoredKey)
		storedKey := sha256.Sum256(clientKey[:])
		return hmac.Equal(storedKey[:], v.StoredKey[:])
	})
	if err != nil {
		return fmt.Errorf("could not read the role's SCRAM verifier: %w", err)
	}
	credential.clientKey, credential.serverKey = t.xorWithSignature(proof, verifier.StoredKey), verifier.ServerKey
	credential.salt = withServer.salt
	return s.finishSCRAM(withServer, credential)
}
