package httpport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/admin"
	"matriarch/internal/api"
	"matriarch/internal/config"
	"matriarch/internal/node/credentials"
	"matriarch/internal/node/env"
	"matriarch/internal/obs"
	"matriarch/internal/ui"
	"matriarch/pgmanager/pgconf"
	"matriarch/transport/pki"
)

// Port is the HTTP port of a node.
type Port struct {
	*env.Env

	api     *api.Server
	apiPort net.Listener
	https   *tls.Config
	page    *ui.Server // nil if api.ui is off
}

// Open opens the port, which Start then serves. own is the certificate for HTTPS if the configuration names none.
func Open(e *env.Env, s admin.Node, metrics *obs.Metrics, own pgconf.KeyPair) (_ *Port, err error) {
	n := &Port{Env: e}
	n.apiPort, err = net.Listen("tcp", n.Config.API.Listen) //nolint:noctx // an address to listen on needs no waiting for
	if err != nil {
		return nil, config.ListenError(err, "api.listen", n.Config.API.Listen)
	}
	access, err := apiAccess(n.Config)
	if err != nil {
		return nil, errors.Join(err, n.apiPort.Close())
	}
	access.Revoked = n.revoked
	cfg := api.Config{Source: s, Metrics: metrics, Log: n.Log, Access: access}
	n.https = apiTLS(n.Config.API, own, n.Log)
	page := n.Config.API.UI != "off"
	switch {
	case n.Config.API.HTTPS():
		cfg.TLS = n.https
	case page:
		cfg.TLS = n.whileInvited()
	}
	n.api = api.New(cfg)
	if page {
		n.openPage(s)
	}
	return n, nil
}

// HandleCalls registers the handler of admin.Page.
func (n *Port) HandleCalls() { admin.Page.HandleFrom(n.Router, n.invite) }

// Start serves the port in goroutines of g until Close is called and ctx has ended.
func (n *Port) Start(ctx context.Context, g *errgroup.Group) {
	g.Go(func() error { return n.api.Serve(n.apiPort) })
	if n.page != nil {
		g.Go(func() error { return n.page.Run(ctx) })
	}
}

// Close closes the port and its connections. It may be called more than once.
func (n *Port) Close() error {
	err := n.api.Close()
	if closeErr := n.apiPort.Close(); !errors.Is(closeErr, net.ErrClosed) {
		err = errors.Join(err, closeErr)
	}
	return err
}

// apiAccess is what the configuration says of the HTTP port.
func apiAccess(cfg config.Config) (api.Access, error) {
	a := cfg.API
	allow, err := api.ParseAllow(a.Allow)
	if err != nil {
		return api.Access{}, fmt.Errorf("api.allow: %w", err)
	}
	return api.Access{
		Names: apiNames(cfg), ReadsClosed: a.Reads == "closed", Writes: a.Writes == "on", TLSOnly: a.TLS == "on", Allow: allow, Rate: a.RateLimit,
		Credentials: func() (api.Credentials, error) { return apiCredentials(a) },
	}, nil
}

// apiNames are the names by which this node may be asked: those that are configured, and the host's, short and full. Only /etc/hosts is asked
// for the full one: a name server may be away when a node starts.
func apiNames(cfg config.Config) []string {
	names := append(credentials.ServerNames(cfg), cfg.API.Names...)
	if host, _, err := net.SplitHostPort(cfg.API.Advertise); err == nil {
		names = append(names, host)
	}
	name, err := os.Hostname()
	if err != nil {
		return names
	}
	short, _, _ := strings.Cut(name, ".")
	names = append(names, name, short)
	files := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) { return nil, errors.ErrUnsupported }}
	if full, err := files.LookupCNAME(context.Background(), name); err == nil {
		names = append(names, full)
	}
	return names
}

// shortestToken keeps a token from being guessed.
const shortestToken = 20

func apiCredentials(a config.API) (c api.Credentials, err error) {
	if a.TokenFile != "" {
		if c.Token, err = secretOf(a.TokenFile); err != nil {
			return c, fmt.Errorf("api.token_file: %w", err)
		}
		if len(c.Token) < shortestToken {
			return c, fmt.Errorf("api.token_file: the token has %d characters, at least %d are needed", len(c.Token), shortestToken)
		}
	}
	if a.PasswordFile != "" {
		c.User = a.Username
		if c.Password, err = secretOf(a.PasswordFile); err != nil {
			return c, fmt.Errorf("api.password_file: %w", err)
		}
	}
	return c, nil
}

// mostSecret bounds files with keys, certificates and tokens, in bytes.
const mostSecret = 4 << 20

func secretOf(path string) (string, error) {
	b, err := account.ReadConfigured(path, mostSecret)
	if err != nil {
		return "", err
	}
	s := strings.TrimSpace(string(b))
	if s == "" {
		return "", errors.New("the file is empty")
	}
	return s, nil
}

// revoked reports whether a certificate belongs to a node that was taken out for good, or to PostgreSQL, whose account is no operator. Where
// api.client_ca_file is the cluster's own CA, nothing else would keep it from being a credential.
func (n *Port) revoked(c *x509.Certificate) bool {
	if pki.IsPostgresCertificate(c) {
		return true
	}
	_, gone := n.State().Removed[fsm.NodeID(pki.NodeIDOf(c))]
	return gone
}
