package transport

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"matriarch/internal/util/message"
)

// Kind is the protocol spoken on a connection.
type Kind string

// These are the protocols that share a node's peer port. All but KindJoin and KindUser need a client certificate from
// the cluster's CA.
const (
	KindRaft   Kind = "raft"
	KindRPC    Kind = "rpc"
	KindGossip Kind = "gossip"
	KindWatch  Kind = "watch" // carries no data; see Dialer.Watch
	KindJoin   Kind = "join"
	KindUser   Kind = "user"
)

// Kinds returns all protocols that the peer port serves.
func Kinds() []Kind { return []Kind{KindRaft, KindRPC, KindGossip, KindWatch, KindJoin, KindUser} }

const (
	alpnJoin = "matriarch/join/1"
	// A dialer offers the ALPN protocol alpnIncarnation in addition to the protocol that it wants. A server selects it
	// if the two incarnations (counts of disaster recoveries) differ. Both sides then authenticate, the server sends
	// its incarnation, and the connection ends.
	alpnIncarnation = "matriarch/refused/incarnation"
	// alpnNone is an ALPN protocol that no client offers. A server that supports only this protocol refuses all clients
	// in the same way.
	alpnNone = "matriarch/refused"
	// alpnToken is the prefix of the ALPN offer by which a joining host proves that it has a join token. The server
	// never selects this offer.
	alpnToken = "matriarch/token/"
)

// alpn returns the ALPN protocol name for a connection of kind k. The name contains the cluster ID and the incarnation
// (the count of disaster recoveries), so the handshake fails if either differs.
func alpn(k Kind, clusterID string, incarnation uint64) string {
	return "matriarch/" + string(k) + "/" + clusterID + "/" + strconv.FormatUint(incarnation, 10)
}

// After the handshake the server sends one of these bytes. A refusal is followed by a length byte and a message.
// Without this exchange, a TLS 1.3 client would learn only at its first read that its certificate was refused.
const (
	welcome = 'M'
	refusal = 'R'
)

func writeRefusal(w io.Writer, why string) {
	why = why[:min(len(why), 255)]
	_, _ = w.Write(append([]byte{refusal, byte(len(why))}, why...)) // The connection is closed either way.
}

func readWelcome(r io.Reader) error {
	var b [1]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return err
	}
	switch b[0] {
	case welcome:
		return nil
	case otherIncarnation:
		return readIncarnation(r)
	case refusal:
		if _, err := io.ReadFull(r, b[:]); err != nil {
			return err
		}
		text := make([]byte, b[0])
		if _, err := io.ReadFull(r, text); err != nil {
			return err
		}
		return fmt.Errorf("%w: %s", ErrRefused, strings.ToValidUTF8(string(text), "?"))
	}
	return message.Errorf("%w: unexpected response;\nHINT: check that a matriarch node listens at this address",
		ErrRefused)
}

// admission is the server's state for one incoming TLS handshake. It records what the server has decided about the
// client.
type admission struct {
	id      *NodeTLS
	tokens  func() []string // returns the hashes of the known join tokens
	kind    Kind
	peer    Peer
	refusal error // set when the handshake is refused although TLS would allow it
}

func (a *admission) tlsConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: a.selectTLSConfig}
}

// selectTLSConfig selects the protocol and the certificate rules from the client's ALPN offers. The server shows its
// certificate only to a client that names this cluster or has a join token.
func (a *admission) selectTLSConfig(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	m, inc := a.id.cur.Load(), a.id.Incarnation()
	c := &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, Certificates: []tls.Certificate{m.leaf},
	}
	for _, offer := range hello.SupportedProtos {
		if offer == alpnJoin {
			a.kind = KindJoin
			if a.tokens == nil || !hasValidTokenProof(hello.SupportedProtos, a.tokens()) {
				a.refusal = errNoToken
				return refusingConfig(), nil
			}
			c.Certificates = []tls.Certificate{m.chain}
			c.NextProtos = []string{alpnJoin}
			return c, nil
		}
		if offer == alpnUser(m.self.ClusterID) {
			a.kind = KindUser
			c.Certificates, c.NextProtos = []tls.Certificate{m.full}, []string{offer}
			c.ClientAuth = tls.RequireAnyClientCert // ServerConfig.Allow identifies the key's user.
			c.VerifyConnection = func(cs tls.ConnectionState) error {
				a.peer = Peer{ClusterID: m.self.ClusterID, Key: keyHash(cs.PeerCertificates[0])}
				return nil
			}
			return c, nil
		}
		for _, k := range []Kind{KindRaft, KindRPC, KindGossip, KindWatch} {
			if offer == alpn(k, m.self.ClusterID, inc) {
				a.kind = k
				c.NextProtos = []string{offer}
				a.requireNodeCertificate(c, m)
				return c, nil
			}
		}
	}
	a.refusal = refusalReason(hello.SupportedProtos, m.self.ClusterID, inc)
	if !errors.Is(a.refusal, ErrOtherIncarnation) {
		return refusingConfig(), nil
	}
	c.NextProtos = []string{alpnIncarnation}
	a.requireNodeCertificate(c, m)
	return c, nil
}

// requireNodeCertificate lets only a node of this cluster complete the handshake.
func (a *admission) requireNodeCertificate(c *tls.Config, m *credentials) {
	c.ClientAuth = tls.RequireAnyClientCert // VerifyConnection checks the chain.
	c.VerifyConnection = func(cs tls.ConnectionState) (err error) {
		a.peer, err = m.verify(cs)
		return err
	}
}

// refusingConfig returns a configuration that fails the handshake without revealing a certificate.
func refusingConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, NextProtos: []string{alpnNone}}
}

// refusalReason explains why none of the client's ALPN offers is acceptable.
func refusalReason(offers []string, clusterID string, incarnation uint64) error {
	for _, offer := range offers {
		part := strings.Split(offer, "/")
		if len(part) != 4 || part[0] != "matriarch" {
			continue
		}
		if part[2] != clusterID {
			return fmt.Errorf("%w: the peer requested cluster %q, but this is cluster %s",
				ErrForeignCluster, part[2], clusterID)
		}
		if offered, err := strconv.ParseUint(part[3], 10, 64); err == nil && offered != incarnation {
			return &incarnationError{local: incarnation, remote: offered}
		}
	}
	return errNotMatriarch
}

var (
	errNotMatriarch = errors.New("client does not speak a matriarch protocol")
	errNoToken      = errors.New("a host tried to join without a token that this node knows")
)

// isProtocolRefusal reports whether the server ended the handshake because it supports none of the ALPN offers. Package
// crypto/tls exposes a remote alert only as text.
func isProtocolRefusal(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error" && strings.Contains(op.Err.Error(), "no application protocol")
}

const needsPeerPort = "the address must use the peer port, which is 7400 unless that node's 'listen' setting " +
	"specifies another"

// explainHandshakeError adds the likely cause to the error of a dialer's handshake.
func (m *credentials) explainHandshakeError(err error) error {
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return fmt.Errorf("%w: the server does not use TLS (%w): %s", ErrRefused, err, needsPeerPort)
	}
	var op *net.OpError
	if !errors.As(err, &op) || op.Op != "remote error" {
		for _, gone := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE} {
			if errors.Is(err, gone) {
				return message.Errorf(
					"%w: the connection was closed during the handshake (%w);"+
						"\nHINT: see the log of Matriarch on the peer for the reason", ErrRefused, err)
			}
		}
		return err
	}
	if isProtocolRefusal(err) {
		return message.Errorf("%w, or is not a matriarch node:\nHINT: check the address (this is cluster %s)",
			ErrForeignCluster, m.self.ClusterID)
	}
	return message.Errorf(
		"%w: %w:"+
			"\nDETAIL: this node's certificate may have expired or belong to another cluster;"+
			"\nHINT: see the log of Matriarch on the peer", ErrRefused, op.Err)
}

// tokenProof returns the ALPN offer by which a joining host proves that it knows a token's secret. An eavesdropper can
// replay the proof to see the server's certificate, but cannot join without the secret.
func tokenProof(hash string) string {
	m := hmac.New(sha256.New, []byte(hash))
	m.Write([]byte(alpnJoin))
	return alpnToken + hex.EncodeToString(m.Sum(nil))
}

// hasValidTokenProof reports whether the client's ALPN offers prove that it knows a join token with one of the given
// hashes. Only the first proof among the offers counts. The running time does not depend on the result.
func hasValidTokenProof(offers, hashes []string) bool {
	i := slices.IndexFunc(offers, func(o string) bool { return strings.HasPrefix(o, alpnToken) })
	if i < 0 {
		return false
	}
	found := 0
	for _, h := range hashes {
		found |= subtle.ConstantTimeCompare([]byte(offers[i]), []byte(tokenProof(h)))
	}
	return found == 1
}
