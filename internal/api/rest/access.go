package rest

import (
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// Access says which HTTP clients may read and write. The zero value lets every client read the fields that monitoring
// needs, without a rate limit, and lets no client write.
type Access struct {
	Names       []string       // this server's names and addresses, in addition to a connection's local address
	ReadsClosed bool           // Everything except the status code of a health check needs a credential or certificate.
	Writes      bool           // A client with a credential may make changes.
	TLSOnly     bool           // Plain HTTP is refused, also for health checks.
	Allow       []netip.Prefix // the permitted client addresses; all if empty
	Rate        int            // requests per second from one address; no limit if 0
	// Credentials returns the current credentials. It is called for each request that needs authentication, so a
	// changed token file or password file needs no restart.
	Credentials func() (Credentials, error)
	// CheckChain returns an error if the verified chain of a client certificate is refused. If the function is set, a
	// credential counts only together with a certificate that the function accepts.
	CheckChain func([]*x509.Certificate) error
}

// Credentials are the token and the user name and password with which an HTTP client can authenticate. An empty
// token or password never matches.
type Credentials struct {
	Token    string // for bearer authentication
	User     string // for basic authentication, which Patroni's clients use
	Password string //nolint:gosec // a field, not a secret
}

// readCredentials returns the API's current token, user name and password. They are empty if none are configured.
func (a Access) readCredentials() (Credentials, error) {
	if a.Credentials == nil {
		return Credentials{}, nil
	}
	return a.Credentials()
}

// hasCertificate reports whether the port requires client certificates, and a request has a valid one.
func (s *Server) hasCertificate(r *http.Request) bool {
	return s.cfg.Access.CheckChain != nil && s.CheckClientCertificate(r) == nil
}

// mayReadPublicFields reports whether a request needs no credential for the fields that contain no secret.
func (s *Server) mayReadPublicFields(r *http.Request) bool {
	return !s.cfg.Access.ReadsClosed || s.hasCertificate(r)
}

// matchesRequest reports whether a request carries one of the credentials.
func (c Credentials) matchesRequest(r *http.Request) bool {
	if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		return c.Token != "" && equalSecrets(token, c.Token)
	}
	user, password, ok := r.BasicAuth()
	return ok && c.matchesPassword(user, password)
}

func (c Credentials) matchesPassword(user, password string) bool {
	return c.User != "" && c.Password != "" && equalSecrets(user+"\x00"+password, c.User+"\x00"+c.Password)
}

// equalSecrets reports whether a and b are equal. It compares them in constant time, without revealing their lengths.
func equalSecrets(a, b string) bool {
	x, y := sha256.Sum256([]byte(a)), sha256.Sum256([]byte(b))
	return subtle.ConstantTimeCompare(x[:], y[:]) == 1
}

// failedLoginsPerMinute limits how many wrong credentials one client address may present.
const failedLoginsPerMinute = 20

// checkClient wraps a handler with the checks for all requests: the allowed client addresses, the rate limit, the
// requirement of HTTPS, and the Host header.
func (s *Server) checkClient(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a, from := s.cfg.Access, clientAddr(r)
		switch {
		case len(a.Allow) > 0 && !slices.ContainsFunc(a.Allow, func(p netip.Prefix) bool { return p.Contains(from) }):
			writeError(w, http.StatusForbidden, "forbidden", "requests from this address are not allowed",
				"api.allow in the node's configuration lists the allowed addresses")
		case a.Rate > 0 && !s.requests.takeToken(from, s.now()):
			w.Header().Set("Retry-After", "1")
			writeError(w, http.StatusTooManyRequests, "too_many", "too many requests from this address",
				"send fewer requests, or raise api.rate_limit")
		case a.TLSOnly && r.TLS == nil:
			writeError(w, http.StatusBadRequest, "plain_http", "this port accepts only HTTPS",
				"use https://, or set api.tls: off in the node's configuration")
		case !a.isOwnHost(r):
			writeError(w, http.StatusMisdirectedRequest, "misdirected",
				fmt.Sprintf("%q is not a name or address of this node", r.Host),
				"use the node's own name or address, or add this name to api.names in the node's configuration")
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// authenticate reports whether a request has a valid credential. If the request has none, authenticate writes the error
// response.
func (s *Server) authenticate(w http.ResponseWriter, r *http.Request) bool {
	certificateErr := s.CheckClientCertificate(r)
	switch c, err := s.cfg.Access.readCredentials(); {
	case err != nil:
		writeError(w, http.StatusServiceUnavailable, "no_credentials",
			"could not read this node's API credential files", "see the node's log")
		return false
	case r.TLS == nil: // After a 401, the client would send its secret in clear text.
		writeError(w, http.StatusForbidden, "plain_http",
			"this request requires authentication, which is accepted only over HTTPS",
			"configure a credential (see api in docs/reference/configuration.md) and use https://; replace any "+
				"secret that was sent unencrypted")
		return false
	case certificateErr != nil: // A client without a certificate cannot guess passwords.
		writeError(w, http.StatusForbidden, "certificate_required",
			"this request requires a valid client certificate: "+certificateErr.Error(),
			"present a certificate of the CA in api.client_ca_file, together with the password or token")
		return false
	case r.Header.Get("Authorization") != "":
		switch s.AttemptLogin(r, func() bool { return c.matchesRequest(r) }) {
		case http.StatusOK:
			return true
		case http.StatusTooManyRequests:
			w.Header().Set("Retry-After", "60")
			writeError(w, http.StatusTooManyRequests, "too_many", "too many failed authentication attempts from this "+
				"address",
				"wait a minute")
			return false
		}
	}
	w.Header().Set("WWW-Authenticate", `Basic realm="matriarch"`)
	writeError(w, http.StatusUnauthorized, "unauthorized",
		"this request requires a bearer token, or a user name and password; a client certificate is not sufficient",
		"see api in docs/reference/configuration.md; on a node, the command line shows the same without a credential")
	return false
}

// clientAddr returns the client's address. If that is invalid, it returns the zero Addr, which no network contains.
func clientAddr(r *http.Request) netip.Addr {
	client, _ := netip.ParseAddrPort(r.RemoteAddr)
	return client.Addr().Unmap().WithZone("")
}

// ParseAllow parses a list of IP addresses and CIDR networks for Access.Allow. A single address becomes a network that
// contains only that address.
func ParseAllow(list []string) (networks []netip.Prefix, _ error) {
	for _, s := range list {
		p, err := netip.ParsePrefix(s)
		if addr, addrErr := netip.ParseAddr(s); addrErr == nil {
			p = netip.PrefixFrom(addr, addr.BitLen())
		} else if err != nil {
			return nil, fmt.Errorf("%q is not an IP address or network, such as 10.0.0.7 or 10.0.0.0/8", s)
		}
		networks = append(networks, p.Masked())
	}
	return networks, nil
}
