package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"matriarch/internal/account"
	"matriarch/internal/admin"
	"matriarch/internal/api"
	"matriarch/internal/config"
	"matriarch/pgmanager/pgconf"
)

// openAPI opens the HTTP port; it is served later.
func (n *node) openAPI(s admin.Node) (err error) {
	n.apiPort, err = net.Listen("tcp", n.cfg.API.Listen) //nolint:noctx // an address to listen on needs no waiting for
	if err != nil {
		return config.ListenError(err, "api.listen", n.cfg.API.Listen)
	}
	access, err := apiAccess(n.cfg)
	if err != nil {
		return err
	}
	access.Revoked = n.revoked
	cfg := api.Config{Source: s, Metrics: n.metrics, Log: n.log, Access: access}
	var own pgconf.KeyPair
	if n.pg != nil {
		own = n.pg.TLSPaths().Server
	}
	n.https = apiTLS(n.cfg.API, own, n.log)
	page := n.cfg.API.UI != "off"
	switch {
	case n.cfg.API.HTTPS():
		cfg.TLS = n.https
	case page:
		cfg.TLS = n.whileInvited()
	}
	n.api = api.New(cfg)
	if page {
		n.openPage(s)
	}
	return nil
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
	names := append(serverNames(cfg), cfg.API.Names...)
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
