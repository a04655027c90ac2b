package httpport

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/internal/api/metrics"
	"matriarch/internal/api/rest"
	"matriarch/internal/api/ui"
	"matriarch/internal/config"
	"matriarch/internal/local/env"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/certificates"
	"matriarch/internal/takeover"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/pgformat"
)

// Port is a node's HTTP listener, which serves the REST API and the web UI.
type Port struct {
	Env *env.Env

	api   *rest.Server
	https *tls.Config
	page  *ui.Server // nil if api.ui is off

	revocations *revocationFile // nil without api.client_ca_file or certificates.crl_file

	source    admin.Node
	isResumed bool     // see Resume
	suspended *os.File // see Suspend

	mu       sync.Mutex      // guards the following fields
	listener net.Listener    // nil while the port is unbound
	group    *errgroup.Group // nil until Start
}

// New returns a port that is not bound yet. HTTPS uses nodeCert unless the configuration names another certificate.
// The argument interimRole may be nil; see rest.Config.
func New(
	e *env.Env, s admin.Node, m *metrics.Metrics, nodeCert pgformat.KeyPair, interimRole func() (takeover.Role, bool),
) (*Port, error) {
	p := &Port{Env: e, source: s}
	access, err := apiAccess(e.Config)
	if err != nil {
		return nil, err
	}
	if err := CheckWrites(e.Config); err != nil {
		e.Log.Warn("the HTTP port is read-only", "error", err)
	}
	if caFile := e.Config.API.ClientCAFile; caFile != "" {
		access.CheckChain = p.checkClientCertificate
		if listFile := e.Config.Certificates.CRLFile; listFile != "" {
			p.revocations = &revocationFile{caFile: caFile, listFile: listFile, dir: e.Dir, log: e.Log}
		}
	}
	cfg := rest.Config{Source: s, Metrics: m, Log: e.Log, Access: access, InterimRole: interimRole}
	p.https = newTLSConfig(e.Config.API, nodeCert, e.Log)
	page := e.Config.API.UI != "off"
	if page || e.Config.API.HTTPS() { // A login to the page needs HTTPS.
		cfg.TLS = p.https
	}
	p.api = rest.New(cfg)
	if page {
		p.mountPage(s)
	}
	return p, nil
}

// HandleCalls registers the handler of the RPC that issues login links for the web UI.
func (p *Port) HandleCalls() { ui.GetLoginCode.HandleFrom(p.Env.Router, p.issueLoginLink) }

// Start serves the port in goroutines that it adds to g. To make all of them return, the caller must both call Close
// and cancel ctx.
func (p *Port) Start(ctx context.Context, g *errgroup.Group) {
	g.Go(func() error {
		if p.isResumed {
			p.awaitRole(ctx)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.group = g
		p.serveIfReady()
		return nil
	})
	if p.revocations != nil {
		g.Go(func() error {
			_ = poll.Every(ctx, refusedListRetryInterval, func() { p.revocations.refresh(time.Now()) })
			return nil
		})
	}
	if p.page != nil {
		g.Go(func() error { return p.page.Run(ctx) })
	}
}

// Bind starts to listen, unless the port is bound already.
func (p *Port) Bind() (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listener != nil {
		return nil
	}
	p.listener, err = net.Listen("tcp", p.Env.Config.API.Listen) //nolint:noctx // Listening does not block.
	if err != nil {
		return config.ListenError(err, "api.listen", p.Env.Config.API.Listen)
	}
	p.serveIfReady()
	return nil
}

// serveIfReady serves the listener once both Bind and Start have been called. The caller holds p.mu.
func (p *Port) serveIfReady() {
	if l := p.listener; l != nil && p.group != nil {
		p.group.Go(func() error {
			if err := p.api.Serve(l); !errors.Is(err, net.ErrClosed) {
				return err
			}
			return nil
		})
	}
}

// Unbind frees the port for Patroni.
func (p *Port) Unbind() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listener != nil {
		_ = p.listener.Close() // The server may have closed the listener already.
	}
	p.listener = nil
	p.api.DisableKeepAlives() // A client that kept its connection would never reach Patroni.
}

// Close closes the port and its connections. It may be called more than once.
func (p *Port) Close() error {
	defer p.Unbind()
	return p.api.Close()
}

// apiAccess returns which clients may use the HTTP port, according to the configuration file.
func apiAccess(cfg config.Config) (rest.Access, error) {
	a := cfg.API
	allow, err := rest.ParseAllow(a.Allow)
	if err != nil {
		return rest.Access{}, fmt.Errorf("api.allow: %w", err)
	}
	return rest.Access{
		Names: apiNames(cfg), ReadsClosed: a.Reads == "closed", Writes: cfg.AllowsAPIWrites(), TLSOnly: a.TLS == "on",
		Allow: allow, Rate: a.RateLimit,
		Credentials: func() (rest.Credentials, error) { return apiCredentials(a) },
	}, nil
}

// apiNames returns the host names that are accepted in a request's Host header: the configured names, and this host's
// short and fully qualified name. The fully qualified name is looked up only in /etc/hosts, because DNS may be
// unavailable when a node starts.
func apiNames(cfg config.Config) []string {
	names := append(certificates.ServerNames(cfg), cfg.API.Names...)
	if host, _, err := net.SplitHostPort(cfg.API.Advertise); err == nil {
		names = append(names, host)
	}
	name, err := os.Hostname()
	if err != nil {
		return names
	}
	short, _, _ := strings.Cut(name, ".")
	names = append(names, name, short)
	files := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.ErrUnsupported
	}}
	if full, err := files.LookupCNAME(context.Background(), name); err == nil {
		names = append(names, full)
	}
	return names
}

// CheckFiles reads the credentials and certificates that the API settings name, and returns an error for each that the
// port could not use. The argument crlFile is the setting certificates.crl_file.
func CheckFiles(a config.API, crlFile string) (errs []error) {
	_, tokenErr := apiCredentials(config.API{TokenFile: a.TokenFile})
	_, passwordErr := apiCredentials(config.API{PasswordFile: a.PasswordFile})
	errs = []error{tokenErr, passwordErr}
	if a.CertFile != "" {
		_, expired, err := (&tlsFiles{pair: pgformat.KeyPair{Cert: a.CertFile, Key: a.KeyFile}}).load()
		if err = cmp.Or(err, expired); err != nil {
			errs = append(errs, fmt.Errorf("api.cert_file and key_file: %w", err))
		}
	}
	if a.ClientCAFile != "" {
		_, err := loadClientCAs(a.ClientCAFile)
		if err == nil && crlFile != "" {
			if _, _, err := loadRevocations(a.ClientCAFile, crlFile, time.Now()); err != nil {
				errs = append(errs, fmt.Errorf("certificates.crl_file for api.client_ca_file: %w", err))
			}
		}
		errs = append(errs, err)
		if a.Writes == "on" && a.TokenFile == "" && a.Username == "" {
			errs = append(errs, errors.New("api.writes: all changes are refused, because a client certificate is not "+
				"sufficient: also set api.token_file, or api.username and password_file"))
		}
	}
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// CheckWrites returns an error if the port refuses all changes because its password may be Patroni's.
func CheckWrites(cfg config.Config) error {
	if cfg.API.Writes != "on" || !cfg.HasPasswordOfOldTakeover() {
		return nil
	}
	return message.Errorf("api.writes: all changes are refused, because a takeover has saved Patroni's password in "+
		"%s, and PostgreSQL's account knows it:"+
		"\nHINT: put a new password into another file, and name that in api.password_file", cfg.API.PasswordFile)
}

// minTokenLength is the least number of characters in the API token. A shorter token could be guessed.
const minTokenLength = 20

func apiCredentials(a config.API) (c rest.Credentials, err error) {
	if a.TokenFile != "" {
		c.Token, err = readSecret(a.TokenFile)
		if err != nil {
			return c, fmt.Errorf("api.token_file: %w", err)
		}
		if len(c.Token) < minTokenLength {
			return c, fmt.Errorf(
				"api.token_file: the token is too short: its length is %d, the minimum is %d characters",
				len(c.Token), minTokenLength)
		}
	}
	if a.PasswordFile != "" {
		c.User = a.Username
		c.Password, err = readSecret(a.PasswordFile)
		if err != nil {
			return c, fmt.Errorf("api.password_file: %w", err)
		}
	}
	return c, nil
}

// maxSecretBytes limits the size of a file with a key, a certificate or a token.
const maxSecretBytes = 4 << 20

func readSecret(path string) (string, error) {
	b, err := osuser.ReadConfigured(path, maxSecretBytes)
	if err != nil {
		return "", err
	}
	s := strings.TrimSpace(string(b))
	if s == "" {
		return "", errors.New("the file is empty")
	}
	return s, nil
}
