package transport

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"matriarch/internal/util/message"
	"matriarch/transport/pki"
)

// These errors explain why a handshake failed. The errors of Dial wrap them.
var (
	ErrForeignCluster   = errors.New("peer belongs to another cluster")
	ErrOtherIncarnation = errors.New("the peer or this node is from before the last 'matriarch recover'")
	ErrOtherNode        = errors.New("another node answers at this address")
	ErrUntrusted        = errors.New("certificate is not valid under this cluster's CA")
	ErrOtherCA          = errors.New("the certificate was signed by another CA")
	ErrRefused          = errors.New("peer refused the connection")
	ErrArbiter          = message.Errorf("this node is an arbiter and has no PostgreSQL:\nHINT: use a database node")
)

// Peer identifies the other end of a connection: a node, by its verified certificate, or a user, who has a Key and no
// NodeID.
type Peer struct {
	ClusterID string
	NodeID    string
	IsArbiter bool   // the certificate is that of an arbiter, a node that only votes
	Key       string // for a user: the hash of the public key, which no CA has signed
	Address   string // for the caller of an RPC: its host:port
}

// String names the peer for the log.
func (p Peer) String() string {
	if p.Key != "" {
		return "user with key " + p.Key
	}
	return "node " + p.NodeID
}

// NodeTLS holds a node's certificate and the CAs that it trusts. They can be replaced at any time without affecting
// open connections. It is safe for concurrent use.
type NodeTLS struct {
	cur         atomic.Pointer[credentials]
	incarnation atomic.Uint64
}

// credentials is an immutable snapshot of a node's certificate, key and trusted CAs.
type credentials struct {
	self  Peer
	leaf  tls.Certificate
	chain tls.Certificate // leaf and its CA: a joining host has no CA yet
	full  tls.Certificate // leaf and all trusted CAs, from which users learn of a new CA
	cas   []byte          // all trusted CAs, in PEM
	roots *x509.CertPool
}

// NewNodeTLS returns a NodeTLS for a node's certificate, its key and the trusted CA certificates; there are several CAs
// during a rotation. One of the CAs must have signed the certificate, which must name the cluster and the node. The
// incarnation is the cluster's count of disaster recoveries, which both sides of a handshake must agree on.
func NewNodeTLS(certPEM, keyPEM, caPEM []byte, incarnation uint64) (*NodeTLS, error) {
	n := &NodeTLS{}
	if err := n.Swap(certPEM, keyPEM, caPEM); err != nil {
		return nil, err
	}
	n.incarnation.Store(incarnation)
	return n, nil
}

// Swap replaces the certificate, the key and the trusted CAs for later handshakes. The cluster and the node must stay
// the same. Swap accepts an expired certificate, because a node must be able to start in order to renew it.
func (n *NodeTLS) Swap(certPEM, keyPEM, caPEM []byte) error {
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return fmt.Errorf("could not load node certificate: %w", err)
	}
	cas, err := pki.ParseCertificates(caPEM)
	if err != nil {
		return fmt.Errorf("could not load CA certificate: %w", err)
	}
	self, err := peerOfCert(pair.Leaf)
	if err != nil {
		return fmt.Errorf("could not load node certificate: %w", err)
	}
	if old := n.cur.Load(); old != nil && old.self != self {
		return fmt.Errorf(
			"could not load node certificate: it is for node %s of cluster %s, but this is node %s of cluster %s",
			self.NodeID, self.ClusterID, old.self.NodeID, old.self.ClusterID)
	}
	m := &credentials{self: self, leaf: pair, full: pair, roots: x509.NewCertPool()}
	m.full.Certificate = [][]byte{pair.Leaf.Raw}
	for _, ca := range cas {
		m.roots.AddCert(pki.TrustAnchor(ca))
		m.full.Certificate = append(m.full.Certificate, ca.Raw)
		m.cas = append(m.cas, pki.EncodeCertificate(ca)...)
		if pair.Leaf.CheckSignatureFrom(ca) == nil {
			m.chain = pair
			m.chain.Certificate = [][]byte{pair.Leaf.Raw, ca.Raw}
		}
	}
	if m.chain.Certificate == nil {
		return message.Errorf("could not load node certificate:" +
			"\nDETAIL: it is not signed by the given CA; both files must come from the same join")
	}
	n.cur.Store(m)
	return nil
}

// Self returns the cluster ID and node ID in this node's certificate.
func (n *NodeTLS) Self() Peer { return n.cur.Load().self }

// CAs returns the certificates of all trusted CAs, in PEM.
func (n *NodeTLS) CAs() []byte { return n.cur.Load().cas }

// Expires returns the expiry of the current certificate.
func (n *NodeTLS) Expires() time.Time { return n.cur.Load().leaf.Leaf.NotAfter }

// Incarnation returns the counter that each disaster recovery of the cluster raises. A handshake fails unless both
// nodes have the same value.
func (n *NodeTLS) Incarnation() uint64 { return n.incarnation.Load() }

// verify checks that a trusted CA signed the peer's certificate and that the certificate names this cluster, and
// returns the peer. It checks no host name.
func (m *credentials) verify(cs tls.ConnectionState) (Peer, error) {
	leaf, err := verifyChain(cs.PeerCertificates, m.roots)
	if err != nil {
		return Peer{}, err
	}
	p, err := peerOfCert(leaf)
	if err != nil {
		return Peer{}, fmt.Errorf("%w: %w", ErrUntrusted, err)
	}
	if p.ClusterID != m.self.ClusterID {
		return Peer{}, message.Errorf(
			"%w: the peer's certificate is for cluster %s, but this is cluster %s;\nHINT: check the address",
			ErrForeignCluster, p.ClusterID, m.self.ClusterID)
	}
	return p, nil
}

// verifyChain verifies the first certificate in certs against roots, and returns it. It checks for the extended key
// usage serverAuth even if the peer is the TLS client. Every node's certificate has that usage, whereas an arbiter's
// certificate deliberately omits clientAuth.
func verifyChain(certs []*x509.Certificate, roots *x509.CertPool) (*x509.Certificate, error) {
	if len(certs) == 0 {
		return nil, fmt.Errorf("%w: the peer presented no certificate", ErrUntrusted)
	}
	_, err := certs[0].Verify(x509.VerifyOptions{Roots: roots, CurrentTime: time.Now()})
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return nil, message.Errorf("%w: %w: %w:"+
			"\nHINT: check the address; if the CA was replaced while one of the two nodes was down, that node must "+
			"join again (see docs/guide/certificates.md)", ErrUntrusted, ErrOtherCA, err)
	}
	if err != nil {
		return nil, message.Errorf("%w: %w:\nHINT: check the address and both hosts' clocks", ErrUntrusted, err)
	}
	return certs[0], nil
}

// peerOfCert returns the node that a certificate names in its URI matriarch://CLUSTER/node/ID. It returns an error for
// any other certificate.
func peerOfCert(c *x509.Certificate) (Peer, error) {
	if c.IsCA || len(c.URIs) != 1 || c.URIs[0].Scheme != "matriarch" {
		return Peer{}, errors.New("certificate does not belong to a node: it has no matriarch URI")
	}
	id, ok := strings.CutPrefix(c.URIs[0].Path, "/node/")
	if !ok || id == "" || strings.Contains(id, "/") || c.URIs[0].Host == "" {
		return Peer{}, fmt.Errorf("certificate does not belong to a node: URI %s", c.URIs[0])
	}
	isArbiter := !slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
	return Peer{ClusterID: c.URIs[0].Host, NodeID: id, IsArbiter: isArbiter}, nil
}
