package transport

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"syscall"
)

// Kind is the protocol spoken on a connection.
type Kind string

// The kinds that share a node's port. All but KindJoin and KindUser need a client certificate of the cluster.
const (
	KindRaft   Kind = "raft"
	KindRPC    Kind = "rpc"
	KindGossip Kind = "gossip"
	KindJoin   Kind = "join"
	KindUser   Kind = "user"
)

// Kinds lists every kind.
func Kinds() []Kind { return []Kind{KindRaft, KindRPC, KindGossip, KindJoin, KindUser} }

const (
	alpnJoin = "matriarch/join/1"
	// A dialer offers this beside the protocol it wants, so that a server of its cluster can refuse it with the reason. It is never
	// spoken: both sides show their certificates, the server names its incarnation, and the connection ends.
	alpnIncarnation = "matriarch/refused/incarnation"
	// alpnNone is offered by no client. A server that knows only this refuses every client alike.
	alpnNone = "matriarch/refused"
	// alpnToken begins a newcomer's proof that it has a join token, offered beside alpnJoin and never spoken.
	alpnToken = "matriarch/token/"
)

// alpn is the ALPN protocol that carries kind within one incarnation of one cluster.
func alpn(k Kind, clusterID string, incarnation uint64) string {
	return "matriarch/" + string(k) + "/" + clusterID + "/" + strconv.FormatUint(incarnation, 10)
}

// After the handshake the server says whether it takes the connection: one byte, and after refusal a length byte and a text.
// Without it a TLS 1.3 client learns only at its first read that its certificate was refused.
const (
	welcome = 'M'
	refusal = 'R'
)

func writeWelcome(w io.Writer) error {
	_, err := w.Write([]byte{welcome})
	return err
}

func writeRefusal(w io.Writer, why string) {
	why = why[:min(len(why), 255)]
	_, _ = w.Write(append([]byte{refusal, byte(len(why))}, why...)) // the connection is given up either way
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
	return fmt.Errorf("%w: unexpected answer: is a matriarch node listening there?", ErrRefused)
}

// admission is the server's judgement of one handshake.
type admission struct {
	id     *NodeTLS
	tokens func() []string // see ServerConfig
	kind   Kind
	peer   Peer
	why    error // set when the handshake is refused although TLS would allow it
}

func (a *admission) tlsConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: a.choose}
}

// choose picks protocol and certificate rules by what the client offers. Only who names this cluster or has a join token is shown a
// certificate.
func (a *admission) choose(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	m, inc := a.id.cur.Load(), a.id.Incarnation()
	c := &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, Certificates: []tls.Certificate{m.leaf}}
	for _, offer := range hello.SupportedProtos {
		if offer == alpnJoin {
			a.kind = KindJoin
			if a.tokens == nil || !proven(hello.SupportedProtos, a.tokens()) {
				a.why = errNoToken
				return stranger(), nil
			}
			c.Certificates = []tls.Certificate{m.chain}
			c.NextProtos = []string{alpnJoin}
			return c, nil
		}
		if offer == alpnUser(m.self.ClusterID) {
			a.kind = KindUser
			c.Certificates, c.NextProtos = []tls.Certificate{m.full}, []string{offer}
			c.ClientAuth = tls.RequireAnyClientCert // whose key it is, ServerConfig.Allow knows
			c.VerifyConnection = func(cs tls.ConnectionState) error {
				a.peer = Peer{ClusterID: m.self.ClusterID, Key: keyOf(cs.PeerCertificates[0])}
				return nil
			}
			return c, nil
		}
		for _, k := range []Kind{KindRaft, KindRPC, KindGossip} {
			if offer == alpn(k, m.self.ClusterID, inc) {
				a.kind = k
				c.NextProtos = []string{offer}
				a.requireNodeCertificate(c, m)
				return c, nil
			}
		}
	}
	a.why = judge(hello.SupportedProtos, m.self.ClusterID, inc)
	if !errors.Is(a.why, ErrOtherIncarnation) {
		return stranger(), nil
	}
	c.NextProtos = []string{alpnIncarnation}
	a.requireNodeCertificate(c, m)
	return c, nil
}

// requireNodeCertificate lets only a node of this cluster complete the handshake.
func (a *admission) requireNodeCertificate(c *tls.Config, m *material) {
	c.ClientAuth = tls.RequireAnyClientCert // VerifyConnection checks the chain.
	c.VerifyConnection = func(cs tls.ConnectionState) (err error) {
		a.peer, err = m.verify(cs)
		return err
	}
}

// stranger ends a handshake before anything is told. It has no certificate that could be shown.
func stranger() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, NextProtos: []string{alpnNone}}
}

// judge says why none of the offers fits.
func judge(offers []string, clusterID string, incarnation uint64) error {
	for _, offer := range offers {
		part := strings.Split(offer, "/")
		if len(part) != 4 || part[0] != "matriarch" {
			continue
		}
		if part[2] != clusterID {
			return fmt.Errorf("%w: it asks for cluster %q, ours is %s", ErrForeignCluster, part[2], clusterID)
		}
		if offered, err := strconv.ParseUint(part[3], 10, 64); err == nil && offered != incarnation {
			return &incarnationError{local: incarnation, remote: offered}
		}
	}
	return errNotMatriarch
}

var (
	errNotMatriarch = errors.New("client does not speak a matriarch protocol")
	errNoToken      = errors.New("a host wants to join without a token that is known here")
)

// unwelcome reports whether the server ended the handshake because it knows nothing that was offered.
func unwelcome(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error" && strings.Contains(op.Err.Error(), "no application protocol")
}

const needsPeerPort = "the address needs the peer port, 7400 unless 'listen' of that node names another"

// explain turns what a dialer's handshake met into an error that names the likely cause.
func (m *material) explain(err error) error {
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return fmt.Errorf("%w: no TLS is spoken there (%w): %s", ErrRefused, err, needsPeerPort)
	}
	var op *net.OpError
	if !errors.As(err, &op) || op.Op != "remote error" {
		for _, gone := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE} {
			if errors.Is(err, gone) {
				return fmt.Errorf("%w: it closed the connection in the handshake (%w): its log says why", ErrRefused, err)
			}
		}
		return err
	}
	if unwelcome(err) {
		return fmt.Errorf("%w, or is not a matriarch node: check the address (ours is %s)", ErrForeignCluster, m.self.ClusterID)
	}
	return fmt.Errorf("%w: %w: is this node's certificate expired, or from another cluster? its log says more", ErrRefused, op.Err)
}
