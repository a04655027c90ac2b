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

// Certified is the name in a request's client certificate, and whether it has one that counts.
func (s *Server) Certified(r *http.Request) (string, bool) {
	if !s.cfg.Access.hasCertificate(r) {
		return "", false
	}
	return r.TLS.VerifiedChains[0][0].Subject.CommonName, true
}

// Guess tries a credential under the port's limit on wrong ones. It answers 200, 403 or 429.
func (s *Server) Guess(r *http.Request, right func() bool) int {
	switch allowed, correct := s.gate.guesses.attempt(clientOf(r), s.gate.now(), right); {
	case !allowed:
		return http.StatusTooManyRequests
	case correct:
		return http.StatusOK
	}
	return http.StatusForbidden
}

// Password reports whether these are api.username and its password.
func (s *Server) Password(user, password string) bool {
	return s.credentials().matchesPassword(user, password)
}

// Seal changes when the port's credentials do.
func (s *Server) Seal() [sha256.Size]byte {
	return sha256.Sum256(fmt.Appendf(nil, "%q", s.credentials()))
}

// credentials are none while their files cannot be read.
func (s *Server) credentials() Credentials {
	if read := s.cfg.Access.Credentials; read != nil {
		if c, err := read(); err == nil {
			return c
		}
	}
	return Credentials{}
}
