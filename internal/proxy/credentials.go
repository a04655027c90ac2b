package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy/login"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

// MoveSource supplies what the listeners with MovesSessions need.
type MoveSource interface {
	// Certificates returns nil if all sessions must pass through instead.
	Certificates(context.Context) *Certificates
	// FetchVerifier returns a random verifier if the role has none with that salt.
	FetchVerifier(context.Context, VerifierRequest) (login.Verifier, error)
	// BroadcastCancel offers a cancel key to the other proxies, and reports whether one of them has the session.
	BroadcastCancel(ctx context.Context, key []byte) bool
}

// VerifierRequest asks for a role's SCRAM verifier on one node.
type VerifierRequest struct {
	Node fsm.NodeID `json:"node"`
	Role []byte     `json:"role"` // in the server's encoding
	Salt string     `json:"salt"`
}

// Certificates holds the node's server certificate and the CAs of the other servers. It has no client certificate,
// which would let any client log in as the node.
type Certificates struct {
	server      tls.Certificate
	cas         *x509.CertPool
	revocations *tlspolicy.Revocations // nil if no list applies to the servers
	// withCAs is the server's certificate followed by the CAs, of which a gateway knows only fingerprints.
	withCAs tls.Certificate
	caKeys  []string // see PortStatus.CAKeys
	lists   string   // see PortStatus.CRLs

	isOnlyForGateways bool
}

// CertificateFiles is the PEM form of Certificates.
type CertificateFiles struct {
	Cert, Key, CAs string
	CRLs           string `json:",omitempty"`
	// GatewayCRLs replaces CRLs if the lists do not cover all CAs. Only gateways use it.
	GatewayCRLs string `json:",omitempty"`
	// IsOnlyForGateways means that the sessions of all clients but verifying gateways must pass through.
	IsOnlyForGateways bool `json:",omitempty"`
}

// Parse decodes the files.
func (f CertificateFiles) Parse() (*Certificates, error) {
	pair, err := tls.X509KeyPair([]byte(f.Cert), []byte(f.Key))
	cas := tlspolicy.FindCertificates([]byte(f.CAs))
	if err != nil || len(cas) == 0 {
		return nil, errors.Join(errors.New("invalid certificate files"), err)
	}
	c := &Certificates{server: pair, withCAs: pair, cas: x509.NewCertPool(), isOnlyForGateways: f.IsOnlyForGateways}
	for _, ca := range cas {
		c.cas.AddCert(ca)
		c.withCAs.Certificate = append(c.withCAs.Certificate, ca.Raw)
		c.caKeys = append(c.caKeys, FingerprintKey(ca))
	}
	c.lists = cmp.Or(f.CRLs, f.GatewayCRLs)
	if f.CRLs != "" {
		c.revocations, err = tlspolicy.ParseRevocations([]byte(f.CAs), []byte(f.CRLs))
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// FingerprintKey identifies a CA by its public key, which stays the same when its certificate is extended.
func FingerprintKey(ca *x509.Certificate) string {
	return pki.FingerprintDER(ca.RawSubjectPublicKeyInfo)
}

// alpnProtocol must be negotiated in a TLS handshake that comes without an SSLRequest.
const alpnProtocol = "postgresql"

// BuildConfigForClients returns the TLS configuration of a port for PostgreSQL's clients.
func BuildConfigForClients(certificate tls.Certificate) *tls.Config {
	return tlspolicy.Restrict(&tls.Config{
		Certificates: []tls.Certificate{certificate}, NextProtos: []string{alpnProtocol},
		SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
	})
}

// buildConfigForServer offers the server nothing better than the client's version and cipher. PostgreSQL thereby
// applies its own ssl_min_protocol_version and ssl_ciphers to the client.
func (c *Certificates) buildConfigForServer(address string, clientVersion uint16) *tls.Config {
	host, _, _ := net.SplitHostPort(address)
	config := &tls.Config{RootCAs: c.cas, ServerName: host, DynamicRecordSizingDisabled: true}
	if clientVersion == tls.VersionTLS12 {
		config.MaxVersion = clientVersion
	}
	return tlspolicy.RestrictClient(config, c.revocations)
}

// revocationInterval is the time between two checks of an open connection to a server.
const revocationInterval = 5 * time.Second

// closeWhenRevoked closes a connection once the server's certificate is revoked, because its peer may have stolen the
// key. It returns when the connection is closed. An expired list ends no connection.
func closeWhenRevoked(ctx context.Context, source MoveSource, server *net.TCPConn, chain []*x509.Certificate) {
	var checked *Certificates
	for poll.Tick(ctx, revocationInterval) {
		if _, err := HasPeerClosed(server); err != nil {
			return
		}
		current := source.Certificates(ctx)
		if current != checked && current != nil && current.revocations != nil &&
			errors.Is(current.revocations.CheckChain(chain, time.Now()), tlspolicy.ErrRevoked) {
			_ = server.Close()
			return
		}
		checked = current
	}
}

// verifierCache holds the verifiers of successful logins, so that these roles can log in while an agent restarts.
type verifierCache struct {
	mu        sync.Mutex
	verifiers map[[2]string]login.Verifier // by role and salt
}

const maxCachedVerifiers = 10000

func (c *verifierCache) find(
	ctx context.Context, source MoveSource, r VerifierRequest, matchesProof func(login.Verifier) bool,
) (login.Verifier, error) {
	key := [2]string{string(r.Role), r.Salt}
	c.mu.Lock()
	v := c.verifiers[key]
	c.mu.Unlock()
	if matchesProof(v) {
		return v, nil
	}
	v, err := source.FetchVerifier(ctx, r)
	if v.IsWithheld {
		return v, login.Refusal{Message: errorResponse(stateInvalidAuthorization,
			fmt.Sprintf("role %q cannot log in with a password through a proxy in the mode move", r.Role),
			"Use another role, or connect to PostgreSQL's own port: 'matriarch dsn --direct' prints it.")}
	}
	if err == nil && matchesProof(v) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.verifiers == nil || len(c.verifiers) >= maxCachedVerifiers {
			c.verifiers = map[[2]string]login.Verifier{}
		}
		c.verifiers[key] = v
	}
	return v, err
}
