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

// Certified returns the name in a request's client certificate, and whether the request has a valid one.
func (s *Server) Certified(r *http.Request) (string, bool) {
	if !s.cfg.Access.hasCertificate(r) {
		return "", false
	}
	return r.TLS.VerifiedChains[0][0].Subject.CommonName, true
}

// Guess checks a credential under the port's limit on wrong credentials. It returns the HTTP status 200, 403 or 429.
func (s *Server) Guess(r *http.Request, isCorrect func() bool) int {
	switch allowed, correct := s.guesses.attempt(clientAddr(r), s.now(), isCorrect); {
	case !allowed:
		return http.StatusTooManyRequests
	case correct:
		return http.StatusOK
	}
	return http.StatusForbidden
}

// Password reports whether its arguments are api.username and that user's password.
func (s *Server) Password(user, password string) bool {
	c, err := s.cfg.Access.readCredentials()
	return err == nil && c.matchesPassword(user, password)
}

// Seal returns a hash that changes when the port's credentials change. Unreadable credentials count as empty.
func (s *Server) Seal() [sha256.Size]byte {
	c, err := s.cfg.Access.readCredentials()
	if err != nil {
		c = Credentials{}
	}
	return sha256.Sum256(fmt.Appendf(nil, "%q", c))
}
