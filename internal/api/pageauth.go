package api

import (
	"crypto/sha256"
	"fmt"
	"net/http"
)

// Mount serves the web page at /ui/, behind the port's checks of address, rate and host name. Call it before Serve.
func (s *Server) Mount(page http.Handler) {
	s.page = page
	s.http.Handler = s.Handler()
}

// ClientCertificateName returns the name in a request's client certificate, and whether the request has a valid one.
func (s *Server) ClientCertificateName(r *http.Request) (string, bool) {
	if !s.cfg.Access.hasCertificate(r) {
		return "", false
	}
	return r.TLS.VerifiedChains[0][0].Subject.CommonName, true
}

// AttemptLogin checks a credential under the port's limit on wrong credentials. It returns the HTTP status 200, 403 or 429.
func (s *Server) AttemptLogin(r *http.Request, isCorrect func() bool) int {
	switch allowed, correct := s.failedLogins.attempt(clientAddr(r), s.now(), isCorrect); {
	case !allowed:
		return http.StatusTooManyRequests
	case correct:
		return http.StatusOK
	}
	return http.StatusForbidden
}

// IsValidPassword reports whether its arguments are api.username and that user's password.
func (s *Server) IsValidPassword(user, password string) bool {
	c, err := s.cfg.Access.readCredentials()
	return err == nil && c.matchesPassword(user, password)
}

// HashCredentials returns a hash that changes when the port's credentials change. Unreadable credentials count as empty.
func (s *Server) HashCredentials() [sha256.Size]byte {
	c, err := s.cfg.Access.readCredentials()
	if err != nil {
		c = Credentials{}
	}
	return sha256.Sum256(fmt.Appendf(nil, "%q", c))
}
