package transport

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"matriarch/internal/util/audit"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/transport/pki"
)

// alpnUser returns the ALPN protocol name for users' connections. Unlike the names for connections between nodes, it
// stays the same after a disaster recovery of the cluster.
func alpnUser(clusterID string) string { return "matriarch/user/" + clusterID + "/1" }

// keyHash returns the hash of a certificate's public key, by which the cluster identifies a user.
func keyHash(c *x509.Certificate) string { return pki.FingerprintDER(c.RawSubjectPublicKeyInfo) }

// UserKey is the private key by which a user authenticates to the cluster. No CA signs it; each process that loads the
// key wraps it in a new self-signed certificate.
type UserKey struct{ cert tls.Certificate }

// NewUserKey generates a key, and also returns it in PEM.
func NewUserKey() (UserKey, []byte, error) {
	keyPEM, _, err := pki.NewKeyAndCSR()
	if err != nil {
		return UserKey{}, nil, err
	}
	k, err := LoadUserKey(keyPEM)
	return k, keyPEM, err
}

// LoadUserKey reads a key in PEM.
func LoadUserKey(keyPEM []byte) (UserKey, error) {
	key, err := pki.ParseKey(keyPEM)
	if err != nil {
		return UserKey{}, fmt.Errorf("could not load the user's key: %w", err)
	}
	leaf, err := selfSigned(key)
	if err != nil {
		return UserKey{}, fmt.Errorf("could not load the user's key: %w", err)
	}
	return UserKey{tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key, Leaf: leaf}}, nil
}

func selfSigned(key *ecdsa.PrivateKey) (*x509.Certificate, error) {
	now := time.Now()
	tmpl := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: now.Add(-pki.Backdate), NotAfter: now.Add(24 * time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// Hash returns the hash by which the cluster identifies the key.
func (k UserKey) Hash() string { return keyHash(k.cert.Leaf) }

// UserDialer connects a user to nodes.
type UserDialer struct {
	Network   Network
	ClusterID string
	Key       UserKey
	CAs       []byte // PEM: the cluster's CAs as saved by an earlier run
	// OnNewCAs is called, possibly concurrently, when the cluster's CAs have changed. It may be nil.
	OnNewCAs func(caPEM []byte)

	latestCAs atomic.Pointer[[]byte] // the CAs that a node presented most recently, if they differed
}

// Dial connects to the node at addr. When it returns, the node has accepted the key.
func (d *UserDialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	trusted := d.CAs
	if l := d.latestCAs.Load(); l != nil {
		trusted = *l
	}
	cas, err := pki.ParseCertificates(trusted)
	if err != nil {
		return nil, fmt.Errorf("could not load the CA certificate to connect to %s: %w", addr, err)
	}
	m := &credentials{self: Peer{ClusterID: d.ClusterID}, roots: x509.NewCertPool()}
	for _, ca := range cas {
		m.roots.AddCert(pki.TrustAnchor(ca))
	}
	var peer Peer
	var shown []byte
	cfg := &tls.Config{
		MinVersion:           tls.VersionTLS13,
		NextProtos:           []string{alpnUser(d.ClusterID)},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &d.Key.cert, nil },
		InsecureSkipVerify:   true, // VerifyConnection checks the chain; nodes have no host names
		VerifyConnection: func(cs tls.ConnectionState) (err error) {
			for _, c := range cs.PeerCertificates {
				if c.IsCA {
					shown = append(shown, pki.EncodeCertificate(c)...)
				}
			}
			peer, err = m.verify(cs)
			if err == nil && peer.IsArbiter {
				return ErrArbiter // It would see the user's requests and could forge the answers.
			}
			return err
		},
	}
	c, err := dialTLS(ctx, d.Network, addr, cfg, 0)
	switch {
	case errors.Is(err, ErrOtherCA):
		return nil, message.Errorf("could not connect to %s: %w:"+
			"\nDETAIL: the CA of cluster %s was replaced since this machine last connected, or this is another "+
			"cluster;"+
			"\nHINT: check the address, then ask an admin for a new token ('matriarch user add') and log in with it",
			addr, ErrOtherCA, d.ClusterID)
	case err != nil:
		return nil, fmt.Errorf("could not connect to %s: %w", addr, m.explainHandshakeError(err))
	}
	if !bytes.Equal(shown, trusted) {
		d.latestCAs.Store(&shown)
		if d.OnNewCAs != nil {
			d.OnNewCAs(shown)
		}
	}
	c.peer, c.authenticated = peer, true
	return c, nil
}

// NewUserClient returns an RPC client that authenticates as a user. The node that it connects to relays each call to
// the destination node.
func NewUserClient(d *UserDialer) *Client {
	return newClient(func(ctx context.Context, addr, _ string) (net.Conn, error) { return d.Dial(ctx, addr) })
}

// nodeHeader is the HTTP header with the ID of the destination node of a user's call. If it is empty, the receiving
// node is the destination.
const nodeHeader = "Matriarch-Node"

// Relay forwards a user's RPC to the node nodeID, and returns the answer. An empty nodeID means this node. The field
// Key of caller identifies the user.
type Relay func(ctx context.Context, caller Peer, nodeID, call string, req json.RawMessage) (json.RawMessage, error)

// NewRelayServer returns a server that passes every RPC from a user to relay. Serve it on Mux.Listener(KindUser).
func NewRelayServer(log *slog.Logger, relay Relay) *RPCServer {
	s, failures := NewRPCServer(log), &limit.LogRate{}
	s.routes.HandleFunc("POST /rpc/{call}", func(w http.ResponseWriter, r *http.Request) {
		call, node := r.PathValue("call"), r.Header.Get(nodeHeader)
		from, ok := PeerOf(connOf(r.Context()))
		e := &endpoint{name: call, log: s.log, limit: MaxRequest}
		e.call = func(ctx context.Context, _ net.Conn, body []byte) (any, error) {
			if !ok || !json.Valid(body) {
				return nil, &Error{Code: CodeBadRequest, Message: "the request requires a user's key and a JSON body"}
			}
			from.Address = r.RemoteAddr
			return relay(ctx, from, node, call, body)
		}
		// A viewer can repeat a failing call without end.
		e.mayLogFailure = func() bool { return failures.Allow(from.Key + " " + call) }
		e.serveWithCallerTimeout(w, r)
	})
	return s
}

// LoginRequest asks the cluster to assign a key to the user for whom the token was created.
type LoginRequest struct {
	TokenID string `json:"token_id"`
	Secret  string `json:"secret"`
	Key     string `json:"key"` // UserKey.Hash
}

// LoginResponse gives a user who has logged in the user name and role, the cluster's CAs and the addresses of its
// nodes.
type LoginResponse struct {
	User  string   `json:"user"`
	Role  string   `json:"role"`
	CAs   []byte   `json:"cas"`   // PEM
	Nodes []string `json:"nodes"` // addresses of all database nodes
}

// HandleLogins registers admitUser as the handler for users who log in with a token. The handler must check the token's
// secret first. Call HandleLogins before Serve.
func (s *JoinServer) HandleLogins(admitUser func(context.Context, LoginRequest) (LoginResponse, error)) {
	handleTokenCall(s, "login", func(ctx context.Context, c net.Conn, req LoginRequest) (any, error) {
		if _, err := pki.ParseFingerprint(req.Key); err != nil {
			return nil, &Error{Code: CodeBadRequest, Message: "key: " + err.Error()}
		}
		res, err := admitUser(ctx, req)
		s.logAdmission(audit.Entry{User: res.User, Address: c.RemoteAddr().String(), Action: "login"}, req.TokenID, err)
		return res, err
	})
}

// Login uses a token to register a user's key with the cluster, through the node at addr. The error wraps
// pki.ErrTokenExpired, ErrFingerprint, ErrRefused, the cluster's refusal as an *Error, or a network error.
func Login(
	ctx context.Context, network Network, addr string, token pki.Token, key UserKey,
) (res LoginResponse, err error) {
	err = checkNotExpired(token, "user add")
	if err == nil {
		request := LoginRequest{TokenID: token.ID, Secret: token.Secret, Key: key.Hash()}
		addr, err = sendWithToken(ctx, network, addr, token, "/login", request, &res)
	}
	if err != nil {
		return res, fmt.Errorf("could not log in at %s: %w", addr, err)
	}
	return res, nil
}
