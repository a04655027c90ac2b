package rest

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"

	"matriarch/internal/util/audit"
)

// Mount serves the web page at /ui/. Its requests pass the same checks of client address, request rate and Host header
// as all others. Call Mount before Serve.
func (s *Server) Mount(page http.Handler) {
	s.page = page
	s.http.Handler = s.Handler()
}

// CheckClientCertificate returns an error if the port requires a client certificate in addition to a credential, and
// the request has no valid one. A refused certificate, such as a revoked one, is added to the audit trail.
func (s *Server) CheckClientCertificate(r *http.Request) error {
	switch {
	case s.cfg.Access.CheckChain == nil:
		return nil
	case r.TLS == nil || len(r.TLS.VerifiedChains) == 0:
		return errors.New("the client presented none")
	}
	chain := r.TLS.VerifiedChains[0]
	err := s.cfg.Access.CheckChain(chain)
	if err != nil {
		entry := audit.Entry{
			User: "http " + chain[0].Subject.CommonName, Address: r.RemoteAddr,
			Action: "http_login", Detail: err.Error(),
		}
		entry.LogDenial(s.cfg.Log, &s.knownClients) // Unauthenticated clients cannot displace this line.
	}
	return err
}

// describeRequest returns the audit trail's entry for an authenticated request.
func (s *Server) describeRequest(r *http.Request) audit.Entry {
	name, hasCertificate := s.ClientCertificateName(r)
	if !hasCertificate {
		name, _, _ = r.BasicAuth()
	}
	return audit.Entry{User: "http " + cmp.Or(name, "token"), Address: r.RemoteAddr, Action: r.Pattern}
}

// ClientCertificateName returns the common name in a request's TLS client certificate. It reports false if the request
// has no valid certificate.
func (s *Server) ClientCertificateName(r *http.Request) (string, bool) {
	if !s.hasCertificate(r) {
		return "", false
	}
	return r.TLS.VerifiedChains[0][0].Subject.CommonName, true
}

// AttemptLogin calls isCorrect to check a credential, unless too many logins from the client's address have failed
// recently. It returns an HTTP status: 200 for a correct credential, 403 for a wrong one, and 429 if the address is
// over the limit.
func (s *Server) AttemptLogin(r *http.Request, isCorrect func() bool) int {
	switch allowed, correct := s.failedLogins.attempt(clientAddr(r), s.now(), isCorrect); {
	case !allowed:
		return http.StatusTooManyRequests
	case correct:
		return http.StatusOK
	}
	// The name is not logged, because it may be a mistyped password.
	audit.Entry{Address: r.RemoteAddr, Action: "http_login"}.LogDenial(s.cfg.Log, &s.denials)
	return http.StatusForbidden
}

// IsValidPassword reports whether user and password match the configured api.username and its password.
func (s *Server) IsValidPassword(user, password string) bool {
	c, err := s.cfg.Access.readCredentials()
	return err == nil && c.matchesPassword(user, password)
}

// HashCredentials returns a hash of the API's token, user name and password, by which a caller can detect that they
// have changed. Unreadable credentials are hashed as if they were empty.
func (s *Server) HashCredentials() [sha256.Size]byte {
	c, err := s.cfg.Access.readCredentials()
	if err != nil {
		c = Credentials{}
	}
	return sha256.Sum256(fmt.Appendf(nil, "%q", c))
}
