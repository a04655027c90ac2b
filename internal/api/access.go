package api

import (
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Access says who may do what. The zero value lets everybody read what monitoring needs, as often as they like, and nobody write.
type Access struct {
	Names       []string       // names and addresses of this server beside the address that a connection arrives at
	ReadsClosed bool           // all but the status of health checks needs a credential
	Writes      bool           // whoever has a credential may change things
	TLSOnly     bool           // plain HTTP is refused, for health checks as well
	Allow       []netip.Prefix // clients' addresses; empty: all
	Rate        int            // requests a second from one address; 0: no limit
	// Credentials reads those that count now, so that a changed file needs no restart. Called for each request that needs one.
	Credentials func() (Credentials, error)
	// Revoked reports whether a client's certificate, though valid, counts no more. nil: all valid ones count.
	Revoked func(*x509.Certificate) bool
}

// Credentials are what a client may show instead of a certificate. Empty ones let nobody in.
type Credentials struct {
	Token    string // bearer token
	User     string // of basic authentication, as Patroni's clients use it
	Password string //nolint:gosec // a field, not a secret
}

// hasCertificate reports whether a request came with a client certificate that counts. It was verified in the handshake.
func (a Access) hasCertificate(r *http.Request) bool {
	return r.TLS != nil && len(r.TLS.VerifiedChains) > 0 && (a.Revoked == nil || !a.Revoked(r.TLS.VerifiedChains[0][0]))
}

// hasCredential reports whether a request carries a credential, right or wrong.
func (a Access) hasCredential(r *http.Request) bool {
	return r.Header.Get("Authorization") != "" || a.hasCertificate(r)
}

// admits reports whether a request carries one of the credentials.
func (c Credentials) admits(r *http.Request) bool {
	if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		return c.Token != "" && equalSecrets(token, c.Token)
	}
	user, password, ok := r.BasicAuth()
	return ok && c.matchesPassword(user, password)
}

func (c Credentials) matchesPassword(user, password string) bool {
	return c.User != "" && c.Password != "" && equalSecrets(user+"\x00"+password, c.User+"\x00"+c.Password)
}

// equalSecrets compares in constant time, without revealing the lengths.
func equalSecrets(a, b string) bool {
	x, y := sha256.Sum256([]byte(a)), sha256.Sum256([]byte(b))
	return subtle.ConstantTimeCompare(x[:], y[:]) == 1
}

// guesses is how many wrong credentials an address may show in a minute.
const guesses = 20

// gate judges every request before it is looked at.
type gate struct {
	access  Access
	rate    *limiter
	guesses *limiter
	now     func() time.Time
}

func newGate(a Access) *gate {
	return &gate{
		access: a, now: time.Now, rate: newLimiter(float64(a.Rate), float64(a.Rate)*2), guesses: newLimiter(float64(guesses)/60, guesses),
	}
}

// enter wraps everything: addresses, rates and the name that was asked for.
func (g *gate) enter(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from := clientOf(r)
		switch {
		case !g.allowed(from):
			writeError(w, http.StatusForbidden, "forbidden", "requests from this address are not allowed", "api.allow in the node's configuration lists the allowed addresses")
		case g.access.Rate > 0 && !g.rate.take(from, g.now()):
			w.Header().Set("Retry-After", "1")
			writeError(w, http.StatusTooManyRequests, "too_many", "too many requests from this address", "send fewer requests, or raise api.rate_limit")
		case g.access.TLSOnly && r.TLS == nil:
			writeError(w, http.StatusBadRequest, "plain_http", "this port speaks HTTPS only", "use https://, or set api.tls: off in the node's configuration")
		case !g.access.isOwnHost(r):
			writeError(w, http.StatusMisdirectedRequest, "misdirected", fmt.Sprintf("%q is not a name or address of this node", r.Host),
				"ask for the node's own name or address, or add this one to api.names in the node's configuration")
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func (g *gate) allowed(from netip.Addr) bool {
	contains := func(p netip.Prefix) bool { return p.Contains(from) }
	return len(g.access.Allow) == 0 || slices.ContainsFunc(g.access.Allow, contains)
}

// authorised answers a request without the right credential itself.
func (g *gate) authorised(w http.ResponseWriter, r *http.Request) bool {
	var c Credentials
	if g.access.Credentials != nil {
		var err error
		if c, err = g.access.Credentials(); err != nil {
			writeError(w, http.StatusServiceUnavailable, "no_credentials", "the files with this node's credentials cannot be read", "see the node's log")
			return false
		}
	}
	if r.TLS == nil { // asked for one, a client would send it in clear
		writeError(w, http.StatusForbidden, "plain_http", "this needs a credential, and credentials count over HTTPS only",
			"set one (api in docs/configuration.md), then ask by https://; replace a secret that has been sent in clear")
		return false
	}
	if g.access.hasCertificate(r) {
		return true
	}
	if r.Header.Get("Authorization") != "" {
		switch allowed, correct := g.guesses.attempt(clientOf(r), g.now(), func() bool { return c.admits(r) }); {
		case correct:
			return true
		case !allowed:
			w.Header().Set("Retry-After", "60")
			writeError(w, http.StatusTooManyRequests, "too_many", "too many wrong credentials from this address",
				"wait a minute")
			return false
		}
	}
	w.Header().Set("WWW-Authenticate", `Basic realm="matriarch"`)
	writeError(w, http.StatusUnauthorized, "unauthorized", "this needs a client certificate, a bearer token or a user name with password",
		"see api in docs/configuration.md; on a node, the command line shows the same without a credential")
	return false
}

func clientOf(r *http.Request) netip.Addr {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return netip.Addr{}
	}
	a, _ := netip.ParseAddr(host) // none is in no list
	return a.Unmap().WithZone("")
}

// ParseAllow reads addresses and networks.
func ParseAllow(list []string) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, s := range list {
		p, err := netip.ParsePrefix(s)
		if a, aerr := netip.ParseAddr(s); aerr == nil {
			p, err = netip.PrefixFrom(a, a.BitLen()), nil
		}
		if err != nil {
			return nil, fmt.Errorf("%q is not an address or network: write 10.0.0.7 or 10.0.0.0/8", s)
		}
		out = append(out, p.Masked())
	}
	return out, nil
}
