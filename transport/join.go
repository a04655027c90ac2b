package transport

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"matriarch/internal/util/audit"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/transport/pki"
)

// JoinProtocol is the version of JoinRequest and JoinResponse that this program speaks.
const JoinProtocol = 1

const (
	maxJoinRequest = 64 << 10 // bytes
	maxJoinHops    = 6        // enough for an election and the redirections before and after it
	joinTimeout    = 30 * time.Second
)

// ErrFingerprint means that the server's CA does not have the fingerprint that the join token contains.
var ErrFingerprint = errors.New("CA fingerprint mismatch")

// Addresses holds the addresses of a node's peer port, PostgreSQL server and HTTP API, each as host:port.
type Addresses struct {
	Peer string `json:"peer"`
	PG   string `json:"pg"`
	API  string `json:"api"`

	SourceIPs []string `json:"source_ips,omitempty"` // see fsm.Node
}

// JoinRequest asks the cluster to admit a host as a node. Join fills in TokenID, Secret and Protocol.
type JoinRequest struct {
	TokenID   string          `json:"token_id"`
	Secret    string          `json:"secret"`
	NodeID    string          `json:"node_id"`
	Name      string          `json:"name"`
	CSR       []byte          `json:"csr"` // PEM
	Group     int             `json:"group"`
	Addresses Addresses       `json:"addresses"`
	Zone      string          `json:"zone,omitempty"`
	Site      string          `json:"site,omitempty"`
	Tags      json.RawMessage `json:"tags,omitempty"` // an fsm.Tags
	Version   string          `json:"version"`
	Protocol  int             `json:"protocol"`
	// Commands is the newest version of Raft log commands that the host understands. 0 means 1.
	Commands      int             `json:"commands,omitempty"`
	Now           time.Time       `json:"now"`                      // the host's clock
	PGVersion     int             `json:"pg_version"`               // major, 0 without PostgreSQL
	PGVersions    []int           `json:"pg_versions,omitempty"`    // all installed major versions
	SystemID      string          `json:"system_id,omitempty"`      // of an existing data directory
	CitusTopology json.RawMessage `json:"citus_topology,omitempty"` // the Citus metadata of a worker to adopt
	PatroniScope  string          `json:"patroni_scope,omitempty"`  // the Patroni cluster of the host
	Point         string          `json:"point,omitempty"`          // the restore point of the host's restored backup
	From          string          `json:"-"`                        // remote address as the server sees it

	// IsCitusMissing means that the host's PostgreSQL has no Citus.
	IsCitusMissing bool `json:"citus_missing,omitempty"`
	// JoinsActiveSite means that the operator has named no site. A member then keeps its site.
	JoinsActiveSite bool `json:"joins_active_site,omitempty"`
	// Incarnation is the newest incarnation of the cluster that the host has entered, or 0 for a new host.
	Incarnation uint64 `json:"incarnation,omitempty"`
	// KnownNodes has the IDs of the members that the host has last known.
	KnownNodes []string `json:"known_nodes,omitempty"`

	// WALDigest is the pgwal.Digest of a standby to adopt.
	WALDigest json.RawMessage `json:"wal_digest,omitempty"`

	// TakenProxyAddress is the default address of the host's proxy, if it is in use. Only the cluster knows whether
	// the host needs a proxy.
	TakenProxyAddress string `json:"taken_proxy_address,omitempty"`

	// ServerCertificate is the operator's certificate that the host's PostgreSQL will present, in PEM, if any.
	ServerCertificate []byte `json:"server_certificate,omitempty"`

	// These are the PostgreSQL parameters and the pg_hba.conf lines of a worker to adopt.
	Parameters map[string]string `json:"parameters,omitempty"`
	HBA        []string          `json:"hba,omitempty"`
	Ident      []string          `json:"ident,omitempty"`
}

// String describes the request for logs, without the token's secret.
func (r JoinRequest) String() string {
	if r.Group == 0 { // Without Citus, every node is in group 0.
		return fmt.Sprintf("join of %s (%s) by token %s", r.Name, r.NodeID, r.TokenID)
	}
	return fmt.Sprintf("join of %s (%s) to group %d by token %s", r.Name, r.NodeID, r.Group, r.TokenID)
}

// PeerAddr is the ID, name and address of an existing node, which the cluster sends to a joining host.
type PeerAddr struct {
	NodeID string `json:"node_id"`
	Name   string `json:"name"`
	Addr   string `json:"addr"` // host:port of the peer port
}

// JoinResponse gives a joining host everything that it needs as a member: certificates, passwords and the addresses of
// other nodes. It contains secrets, so it must never be logged, and may be stored only with mode 0600.
type JoinResponse struct {
	ClusterID   string            `json:"cluster_id"`
	Incarnation uint64            `json:"incarnation"`
	CertPEM     []byte            `json:"cert"`
	CAPEM       []byte            `json:"ca"`
	CAKeyPEM    []byte            `json:"ca_key,omitempty"` // so that any leader can sign
	Site        string            `json:"site,omitempty"`   // the fsm.Site that the node has joined
	Secrets     map[string]string `json:"secrets,omitempty"`
	Peers       []PeerAddr        `json:"peers"`
	Settings    json.RawMessage   `json:"settings,omitempty"`
	Rotation    *Rotation         `json:"rotation,omitempty"`  // while the CA is being replaced
	Warnings    []string          `json:"warnings,omitempty"`  // for the operator who runs the join
	Libraries   string            `json:"libraries,omitempty"` // the group's shared_preload_libraries

	// HostNeeds lists what the group's catalogs need from a host, as a []fsm.HostNeed.
	HostNeeds json.RawMessage `json:"host_needs,omitempty"`

	// Primary is the host.Upstream of an adopted standby. It is set only if the standby has that primary's history.
	Primary json.RawMessage `json:"primary,omitempty"`

	// MovesSessions says that the cluster has a proxy in the mode move, so that the host gets one by default.
	MovesSessions bool `json:"moves_sessions,omitempty"`

	// OperatorCertificates names the group's members that present a certificate of the operator.
	OperatorCertificates []string `json:"operator_certificates,omitempty"`
	VerifiesCertificates bool     `json:"verifies_certificates,omitempty"` // postgresql_tls is not off
}

// Rotation contains the additional CAs that are trusted while the cluster's CA is being replaced: the next CA and the
// previous CA, with their keys.
type Rotation struct {
	NextCA    []byte `json:"next_ca,omitempty"`
	NextCAKey []byte `json:"next_ca_key,omitempty"`
	OldCA     []byte `json:"old_ca,omitempty"`
	OldCAKey  []byte `json:"old_ca_key,omitempty"`
}

// String describes the response for logs, without any secret.
func (r JoinResponse) String() string {
	return fmt.Sprintf("membership in cluster %s, incarnation %d", r.ClusterID, r.Incarnation)
}

// JoinServer answers hosts that have a token but no certificate yet.
type JoinServer struct {
	log     *slog.Logger
	routes  *http.ServeMux
	http    *http.Server
	denials limit.LogRate
}

// NewJoinServer returns a server that passes each join request to admitNode. That function must first check the token's
// secret, because an eavesdropper can replay the proof of the token that the handshake carries. On a Raft follower,
// admitNode returns an *Error with CodeNotLeader and the leader's address, and the joining host retries there.
func NewJoinServer(log *slog.Logger, admitNode func(context.Context, JoinRequest) (JoinResponse, error)) *JoinServer {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	routes := http.NewServeMux()
	s := &JoinServer{log: log, routes: routes, http: newHTTPServer(routes, log)}
	s.http.IdleTimeout = headerTimeout
	handleTokenCall(s, "join", func(ctx context.Context, c net.Conn, req JoinRequest) (any, error) {
		if req.Protocol != JoinProtocol {
			return nil, &Error{
				Code: CodeRefused,
				Message: fmt.Sprintf("the new host uses join protocol %d, but this cluster uses %d",
					req.Protocol, JoinProtocol),
				Hint: "install the cluster's version of matriarch on the new host",
			}
		}
		if c != nil {
			req.From = c.RemoteAddr().String()
		}
		res, err := admitNode(ctx, req)
		s.logAdmission(audit.Entry{User: "node " + req.Name, Address: req.From, Action: "join"}, req.TokenID, err)
		return res, err
	})
	return s
}

// logAdmission adds a join or a login to the audit trail. The line of a refused client has nothing that the client has
// sent. A request that the client will repeat, at the Raft leader or later, is not logged.
func (s *JoinServer) logAdmission(e audit.Entry, tokenID string, err error) {
	if err == nil {
		e.Detail = "token " + tokenID
		e.Log(s.log, true)
	} else if code := wireError(err).Code; code != CodeNotLeader && code != CodeNoPrimary {
		e.User = ""
		e.LogDenial(s.log, &s.denials)
	}
}

// handleTokenCall registers the handler of POST /name, for clients that have a token and no certificate.
func handleTokenCall[Req any](s *JoinServer, name string, handle func(context.Context, net.Conn, Req) (any, error)) {
	e := &endpoint{name: name, log: s.log, limit: maxJoinRequest, hideInternalErrors: true}
	e.call = func(ctx context.Context, c net.Conn, body []byte) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, joinTimeout)
		defer cancel()
		req, err := decodeRequest[Req](body)
		if err != nil {
			return nil, err
		}
		return handle(ctx, c, req)
	}
	s.routes.Handle("POST /"+name, e)
}

// Serve answers requests on l, which is normally Mux.Listener(KindJoin). It returns nil when the server or the listener
// is closed.
func (s *JoinServer) Serve(l net.Listener) error { return serve("join", s.http, l) }

// Close ends the server and its connections at once.
func (s *JoinServer) Close() error { return s.http.Close() }

// Join asks the node at addr to admit this host to the cluster, and follows redirections to the Raft leader. It sends
// the token's secret only to a server whose CA has the fingerprint in the token. Join itself does not detect a repeated
// request, so a retry with the same NodeID relies on the server's handler being idempotent.
//
// The error wraps pki.ErrTokenExpired, ErrFingerprint, ErrRefused, the cluster's refusal as an *Error, or a network
// error.
func Join(ctx context.Context, network Network, addr string, token pki.Token, req JoinRequest) (JoinResponse, error) {
	if err := checkNotExpired(token, "token create"); err != nil {
		return JoinResponse{}, unsentError{fmt.Errorf("could not join: %w", err)}
	}
	req.TokenID = token.ID
	req.Secret = token.Secret
	req.Protocol = JoinProtocol
	var res JoinResponse
	addr, err := sendWithToken(ctx, network, addr, token, "/join", req, &res)
	if err == nil {
		err = checkMembership(res, token)
	}
	if err != nil {
		return JoinResponse{}, fmt.Errorf("could not join through %s: %w", addr, err)
	}
	return res, nil
}

// unsentError is an error that occurred before the request was sent.
type unsentError struct{ error }

func (e unsentError) Unwrap() error { return e.error }

// ProvesNodeNotAdded reports whether an error of Join proves that the request has changed nothing: the request was not
// sent, or the cluster has refused it. After any other error, the cluster may have recorded the node.
func ProvesNodeNotAdded(err error) bool {
	_, isUnsent := errors.AsType[unsentError](err)
	e, isAnswer := errors.AsType[*Error](err)
	return isUnsent || isAnswer && (e.Code == CodeRefused || e.Code == CodeNoPrimary)
}

// HandleJoinChecks registers the handler for a host that asks whether its join would be refused. The handler must check
// the token's secret first, and must change nothing.
func (s *JoinServer) HandleJoinChecks(check func(JoinRequest) error) {
	handleTokenCall(s, "check-join", func(_ context.Context, _ net.Conn, req JoinRequest) (any, error) {
		return struct{}{}, check(req)
	})
}

// CheckJoin returns the reason why the cluster would refuse the request. It does not use up the token. The result is
// nil if the cluster gives no verdict, for example because it is unreachable.
func CheckJoin(ctx context.Context, network Network, addr string, token pki.Token, req JoinRequest) error {
	if err := checkNotExpired(token, "token create"); err != nil {
		return fmt.Errorf("could not join: %w", err)
	}
	req.TokenID = token.ID
	req.Secret = token.Secret
	req.Protocol = JoinProtocol
	addr, err := sendWithToken(ctx, network, addr, token, "/check-join", req, nil)
	e, isAnswer := errors.AsType[*Error](err)
	if isAnswer && e.Code == CodeRefused || errors.Is(err, ErrRefused) || errors.Is(err, ErrFingerprint) {
		return fmt.Errorf("could not join through %s: %w", addr, err)
	}
	return nil
}

// checkNotExpired returns an error if the token has expired. The argument createCommand is the matriarch subcommand
// that creates a new token, which the error recommends.
func checkNotExpired(t pki.Token, createCommand string) error {
	if !t.Expired(time.Now()) {
		return nil
	}
	return message.Errorf(
		"%w at %s (this host's clock shows %s):\nHINT: create a new token with 'matriarch %s', or correct the clock",
		pki.ErrTokenExpired, time.Unix(t.Expires, 0).UTC().Format(time.RFC3339),
		time.Now().UTC().Format(time.RFC3339), createCommand)
}

func checkMembership(res JoinResponse, token pki.Token) error {
	fp, err := pki.Fingerprint(res.CAPEM)
	switch {
	case err != nil:
		return fmt.Errorf("invalid response: %w", err)
	case fp != token.CAFingerprint || res.ClusterID != token.ClusterID:
		return fmt.Errorf("%w: the response came from cluster %s with CA %s", ErrFingerprint, res.ClusterID, fp)
	}
	return nil
}

// sendWithToken sends a request that contains the token's secret, and follows redirections to the leader. It returns
// the last address that it contacted.
func sendWithToken(
	ctx context.Context, network Network, addr string, t pki.Token, path string, req, res any,
) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	for hop := 1; ; hop++ {
		err := sendToOneNode(ctx, network, addr, t, path, req, res)
		e, ok := errors.AsType[*Error](err)
		if !ok || e.Code != CodeNotLeader || hop == maxJoinHops {
			return addr, err
		}
		if e.Leader != "" && e.Leader != addr {
			addr = e.Leader
		} else if !poll.Sleep(ctx, time.Second) { // An election is in progress.
			return addr, err
		}
	}
}

// sendToOneNode sends a request that contains the token's secret to the node at addr. It never reveals the secret to an
// arbiter, which is less trusted and could use the secret to join as a database node. An arbiter gets an empty request
// instead, to which it replies with the Raft leader's address.
func sendToOneNode(
	ctx context.Context, network Network, addr string, token pki.Token, path string, req, res any,
) error {
	c, err := dialJoin(ctx, network, addr, token)
	if err != nil {
		return unsentError{err}
	}
	defer c.Close()
	if server, _ := peerOfCert(c.ConnectionState().PeerCertificates[0]); server.IsArbiter {
		return cmp.Or(post(ctx, c, "/join", JoinRequest{Protocol: JoinProtocol}, nil), ErrArbiter)
	}
	return post(ctx, c, path, req, res)
}

// post sends one request over an open connection.
func post(ctx context.Context, c net.Conn, path string, req, res any) error {
	body, err := json.Marshal(req)
	if err != nil {
		return fmt.Errorf("could not encode request: %w", err)
	}
	tr := &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(context.Context, string, string) (net.Conn, error) { return c, nil },
	}
	hr, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://join"+path, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("could not create request: %w", err)
	}
	r, err := tr.RoundTrip(hr)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	return readReply(r, MaxRequest, res)
}

// A new token takes a moment to replicate to all nodes, so a refused join is retried.
const (
	tokenPropagationTimeout = 3 * time.Second
	tokenRetry              = 250 * time.Millisecond
)

// dialJoin opens a join connection, and proves in the TLS handshake that this host has the token. A server that does
// not know the token fails the handshake; dialJoin then retries for a few seconds.
func dialJoin(ctx context.Context, network Network, addr string, token pki.Token) (*conn, error) {
	cfg := &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{alpnJoin, tokenProof(pki.HashSecret(token.Secret))},
		InsecureSkipVerify: true, // VerifyConnection pins the CA by the token's fingerprint
		VerifyConnection:   func(cs tls.ConnectionState) error { return verifyJoinServer(token, cs) },
	}
	for until := time.Now().Add(tokenPropagationTimeout); ; {
		c, err := dialTLS(ctx, network, addr, cfg, 0)
		switch {
		case err == nil:
			return c, nil
		case IsUnreachable(err):
			return nil, message.Errorf("could not connect to %s: %w;"+
				"\nHINT: check that matriarch is running on that host, and that no firewall blocks the port", addr, err)
		case !isProtocolRefusal(err):
			// This host has presented no certificate that could be at fault.
			if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
				return nil, fmt.Errorf("%w: %w: this may be the port of the HTTP API; %s",
					ErrRefused, op.Err, needsPeerPort)
			}
			m := &credentials{self: Peer{ClusterID: token.ClusterID}}
			return nil, m.explainHandshakeError(err)
		case !time.Now().Before(until):
			return nil, message.Errorf("%w: the token is not known to the server:"+
				"\nDETAIL: it was used, revoked or copied incorrectly, or the server is not a node of the token's "+
				"cluster (%s);"+
				"\nHINT: check the address (the peer port, usually 7400), or create another token on a node "+
				"('matriarch token create' for a host, 'matriarch user add' for a user)", ErrRefused, token.ClusterID)
		}
		poll.Sleep(ctx, tokenRetry)
	}
}

// verifyJoinServer accepts only a node certificate of the token's cluster, signed by the CA that the token names.
func verifyJoinServer(t pki.Token, cs tls.ConnectionState) error {
	roots := x509.NewCertPool()
	shown := "no CA"
	for _, c := range cs.PeerCertificates {
		if !c.IsCA {
			continue
		}
		shown = pki.FingerprintDER(c.Raw)
		if shown == t.CAFingerprint {
			roots.AddCert(c)
			leaf, err := verifyChain(cs.PeerCertificates, roots)
			if err != nil {
				return err
			}
			if p, err := peerOfCert(leaf); err != nil || p.ClusterID != t.ClusterID {
				return message.Errorf("%w:\nHINT: check the address", ErrForeignCluster)
			}
			return nil
		}
	}
	return message.Errorf("%w: the token expects CA %s, but the server presents %s;"+
		"\nDETAIL: the address is wrong, the token belongs to another cluster, or the token was created before "+
		"'matriarch ca rotate' or before the CA's certificate was extended;"+
		"\nHINT: check the address, finish any rotation, and create a new token",
		ErrFingerprint, t.CAFingerprint, shown)
}

// HandleOrigins registers the handler for a host that asks, before it joins, from which backup the cluster was created.
// The handler must check the token's secret first.
func (s *JoinServer) HandleOrigins(handle func(JoinRequest) (any, error)) {
	handleTokenCall(s, "origin", func(_ context.Context, _ net.Conn, req JoinRequest) (any, error) {
		return handle(req)
	})
}

// Origin asks the node at addr from which backup the cluster was created. It does not use up the token.
func Origin(ctx context.Context, network Network, addr string, token pki.Token) (res json.RawMessage, err error) {
	err = checkNotExpired(token, "token create")
	if err == nil {
		request := JoinRequest{TokenID: token.ID, Secret: token.Secret}
		addr, err = sendWithToken(ctx, network, addr, token, "/origin", request, &res)
	}
	if err != nil {
		return nil, fmt.Errorf("could not ask %s which backup to restore: %w", addr, err)
	}
	return res, nil
}
