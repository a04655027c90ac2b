package routing

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/env"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/daemon"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/internal/util/limit"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/transport/rpc"
)

// proxyAgent answers the node's proxy processes. It implements daemon.Agent.
type proxyAgent struct {
	*targets
	env *env.Env
}

func (a proxyAgent) FetchVerifier(ctx context.Context, r proxy.VerifierRequest) (login.Verifier, error) {
	s := a.env.State()
	if n := s.Nodes[r.Node]; a.env.Config.Proxy.MovesSessions() && s.IsMember(r.Node, n.Group) {
		return proxy.ReadVerifier.Send(ctx, a.env.Router, n, r)
	}
	return login.Verifier{}, errors.New("this proxy moves no sessions of that node")
}

func (a proxyAgent) BroadcastCancel(ctx context.Context, key []byte) (bool, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	nodes := slices.DeleteFunc(a.env.State().Servers(), func(n fsm.Node) bool { return !n.Proxy.MovesSessions })
	answers := make(chan bool, len(nodes))
	for _, n := range nodes {
		go func() {
			isFound, _ := proxy.CancelQuery.Send(ctx, a.env.Router, n, key) // A node that is down has no sessions.
			answers <- isFound
		}()
	}
	for range nodes {
		if <-answers {
			return true, nil
		}
	}
	return false, nil
}

// HandleCalls registers the RPCs of the proxies. The proxy p is nil on a node that has none. The function fault returns
// the result of the local health check, and isSuspended whether the local primary is suspended.
func HandleCalls(
	e *env.Env, pg *pgmanager.Instance, p *Proxy, fault func() fsm.Condition, isSuspended func() bool,
	requestProbes func(database string),
) {
	if p != nil {
		p.targets.withdrawal.isUnhealthy = func(id fsm.NodeID) bool {
			code := fault().Code
			return id == e.Self.NodeID && code != "" && !decide.StillAcceptsWrites(code)
		}
	}
	proxy.CanCommit.Handle(e.Router, func(ctx context.Context, epoch fsm.Epoch) (bool, error) {
		if isSuspended() { // The server would look slow, and keep its clients until its lease ends.
			return false, nil
		}
		ctx, cancel := context.WithTimeout(ctx, proxy.CanCommit.Timeout/2)
		defer cancel()
		s := e.State()
		return canCommit(s.Groups[s.Nodes[e.Self.NodeID].Group], epoch, fault().Code, pg.Monitor.Observe(ctx)), nil
	})
	commits := pgmanager.NewCommits(pg.Sessions)
	proxy.AskAboutBackend.Handle(e.Router,
		func(ctx context.Context, q proxy.BackendQuestion) (proxy.BackendReply, error) {
			if q.Question == session.AskForProbe {
				requestProbes(string(q.Database))
				return newReply(session.IsConfirmed), nil
			}
			return answerAboutBackend(ctx, commits, q)
		})
	proxy.ReadAccessPolicy.Handle(e.Router, (&policyReader{pg: pg}).read)
	var sessions limit.Semaphores
	proxy.ReadVerifier.Handle(e.Router, func(ctx context.Context, r proxy.VerifierRequest) (login.Verifier, error) {
		release, err := sessions.Acquire(ctx, "", 1) // Failed logins must not use up the superuser's connections.
		if err != nil {
			return login.Verifier{}, err
		}
		defer release()
		return readVerifier(ctx, pg, r)
	})
	if p == nil {
		p = &Proxy{Supervisor: &daemon.Supervisor{}}
	}
	proxy.HoldSessions.Handle(e.Router, func(ctx context.Context, r proxy.HoldRequest) (proxy.HoldResult, error) {
		s := e.State()
		if r.Action == proxy.OpenSpares && (r.Operation == "" || r.Candidate != "" && !s.IsMember(r.Candidate,
			r.Group)) {
			return proxy.HoldResult{}, errors.New("the request must name an operation, and only a member as candidate")
		}
		if r.Action == proxy.OpenSpares {
			p.preparations.Add(1)
		}
		if r.Group == fsm.NoGroup {
			return p.holdAllGroups(ctx, s, r)
		}
		r.CandidateAddr = s.Nodes[r.Candidate].Postgres
		return p.Hold(ctx, r)
	})
	proxy.CancelQuery.Handle(e.Router, p.Cancel)
	proxy.ListSessions.Handle(e.Router, func(ctx context.Context, _ rpc.None) (proxy.SessionList, error) {
		return p.ListSessions(ctx)
	})
	proxy.ListUnmovable.Handle(e.Router, func(ctx context.Context, q proxy.SessionQuery) (proxy.HoldResult, error) {
		if q.Operation != "" {
			return p.Hold(ctx, proxy.HoldRequest{Action: proxy.ListEnded, Group: q.Group, Operation: q.Operation})
		}
		return p.Hold(ctx, proxy.HoldRequest{Action: proxy.Inspect, Group: q.Group})
	})
}

// readVerifier returns a random verifier for an unknown role or salt. The login then fails like one with a wrong
// password. A proxy learns a salt only if pg_hba.conf lets the role log in with a password and without a certificate.
// The verifiers of Matriarch's roles are withheld, because a proxy that has one could pose as a server to the agents.
func readVerifier(ctx context.Context, pg *pgmanager.Instance, r proxy.VerifierRequest) (login.Verifier, error) {
	isRequested := func(role host.Role) bool { return role.Name == string(r.Role) }
	if slices.ContainsFunc(pg.Host.ListRoles(pg.Sessions.Passwords()), isRequested) {
		return login.Verifier{IsWithheld: true}, nil
	}
	var stored string
	err := pg.Sessions.WithConn(ctx, "read a SCRAM verifier", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, `SELECT coalesce(min(rolpassword), '') FROM pg_authid
			WHERE convert_to(rolname, 'SQL_ASCII') = decode($1, 'hex')`, hex.EncodeToString(r.Role)).Scan(&stored)
	})
	v, salt, isValid := login.ParseVerifier(stored)
	if !isValid || salt != r.Salt {
		_, _ = rand.Read(v.StoredKey[:])
		_, _ = rand.Read(v.ServerKey[:])
	}
	return v, err
}

// certificateReader reads the certificates with which the proxy moves sessions.
type certificateReader struct {
	env        *env.Env
	pg         *pgmanager.Instance
	lastReason atomic.Value // a string
}

// read returns no files if the proxy cannot terminate TLS. It logs the reason why sessions pass through.
func (r *certificateReader) read(s *fsm.State) (files proxy.CertificateFiles, err error) {
	if !r.env.Config.Proxy.MovesSessions() {
		return files, nil
	}
	reason, paths := r.findCertificateObstacle(), r.pg.Host.TLSFilePaths()
	if reason == "" {
		reason = r.findPassThroughReason(s)
		cert, certErr := r.pg.Host.ReadConfFile(paths.Server.Cert)
		key, keyErr := r.pg.Host.ReadConfFile(paths.Server.Key)
		trust, trustErr := r.env.Dir.ServerTrust()
		files = proxy.CertificateFiles{Cert: string(cert), Key: string(key), CAs: string(trust.CAs)}
		if paths.OutgoingCRLFile != "" {
			files.CRLs = string(trust.Lists)
		} else {
			files.GatewayCRLs = string(trust.Lists)
		}
		files.IsOnlyForGateways = reason != ""
		if err = errors.Join(certErr, keyErr, trustErr); err != nil {
			reason = err.Error()
		}
	}
	if r.lastReason.Swap(reason) != reason && reason != "" {
		r.env.Log.Warn("proxy.mode is move, but new sessions pass through and end at a switchover", "reason", reason)
	}
	return files, err
}

func (r *certificateReader) findPassThroughReason(s *fsm.State) string {
	cfg := r.env.Config
	needsCertificate := slices.ContainsFunc(cfg.PostgreSQL.HBA, requiresClientCertificate)
	isRestricted := restrictsTLS13(cfg.PostgreSQL.Parameters)
	for _, scope := range s.Cluster.Parameters.Scopes {
		isRestricted = isRestricted || restrictsTLS13(scope.Values)
		needsCertificate = needsCertificate || slices.ContainsFunc(scope.HBA, requiresClientCertificate)
	}
	switch {
	case needsCertificate:
		return "an access rule requires a client certificate"
	case isRestricted:
		return proxy.RestrictedTLSReason
	}
	return ""
}

func (r *certificateReader) findCertificateObstacle() string {
	switch cfg := r.env.Config; {
	case !r.pg.Host.TLS:
		return "the node's file sets PostgreSQL's ssl parameters"
	case cfg.Certificates.CertFile != "" && cfg.Certificates.CAFile == "":
		return "the servers cannot be verified without certificates.ca_file"
	}
	return ""
}

var tls13Parameters = []string{"ssl_tls13_ciphers", "ssl_groups", "ssl_ecdh_curve"}

// restrictsTLS13 reports whether the parameters choose what the proxy cannot enforce: unknown curves, or the ciphers of
// TLS 1.3, which crypto/tls does not let a program choose.
func restrictsTLS13(parameters map[string]string) bool {
	for name, value := range parameters {
		switch strings.ToLower(name) {
		case "ssl_tls13_ciphers":
			if value != "" {
				return true
			}
		case "ssl_groups", "ssl_ecdh_curve":
			if _, isEnforceable := parseCurves(value); !isEnforceable {
				return true
			}
		}
	}
	return false
}

// curvesByName has OpenSSL's names in lower case.
var curvesByName = map[string]tls.CurveID{
	"prime256v1": tls.CurveP256, "secp256r1": tls.CurveP256, "p-256": tls.CurveP256,
	"secp384r1": tls.CurveP384, "p-384": tls.CurveP384, "secp521r1": tls.CurveP521, "p-521": tls.CurveP521,
	"x25519": tls.X25519, "x25519mlkem768": tls.X25519MLKEM768,
	"secp256r1mlkem768": tls.SecP256r1MLKEM768, "secp384r1mlkem1024": tls.SecP384r1MLKEM1024,
}

// parseCurves returns those key exchanges of a value of ssl_groups that the proxy knows, or nil for a default value.
func parseCurves(value string) (curves []tls.CurveID, isEnforceable bool) {
	if slices.Contains([]string{"", "prime256v1", "X25519:prime256v1"}, value) {
		return nil, true
	}
	for _, name := range strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(":/?* ", r) }) {
		if strings.HasPrefix(name, "-") { // This removes a curve.
			return nil, false
		}
		if curve, isKnown := curvesByName[strings.ToLower(name)]; isKnown {
			curves = append(curves, curve)
		}
	}
	return curves, curves != nil
}

func requiresClientCertificate(rule string) bool {
	line := fsm.ParseAuthLine(rule)
	return line.Word(line.MethodColumn()) == "cert" || strings.Contains(line.String(), "clientcert=")
}
