package ui

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"maps"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/audit"
)

const (
	cookieName = "__Host-matriarch"
	maxSecrets = 1000 // the capacity of one secretStore
)

// secretStore keeps values, such as sessions, in memory for a limited time. Each value is stored under a random secret.
// The store is neither replicated nor written to disk.
type secretStore[V any] struct {
	lifetime, idleTimeout time.Duration

	mu sync.Mutex
	// entries is keyed by hash, so that the duration of a lookup reveals nothing about a secret.
	entries map[[sha256.Size]byte]storedSecret[V]
}

type storedSecret[V any] struct {
	value         V
	owner         string
	created, used time.Time
}

func (v *secretStore[V]) dropExpired(now time.Time) {
	maps.DeleteFunc(v.entries, func(_ [sha256.Size]byte, k storedSecret[V]) bool {
		return now.Sub(k.created) > v.lifetime || now.Sub(k.used) > v.idleTimeout
	})
}

func (v *secretStore[V]) put(now time.Time, owner string, value V) (secret string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.entries == nil {
		v.entries = map[[sha256.Size]byte]storedSecret[V]{}
	}
	v.dropExpired(now)
	if len(v.entries) >= maxSecrets {
		v.evict()
	}
	secret = rand.Text()
	v.entries[sha256.Sum256([]byte(secret))] = storedSecret[V]{value, owner, now, now}
	return secret
}

// evict drops the least recently used entry of the user who owns the most entries. A viewer who logs in repeatedly
// therefore cannot push an operator's session out of the store.
func (v *secretStore[V]) evict() {
	count, most := map[string]int{}, 0
	for _, k := range v.entries {
		count[k.owner]++
		most = max(most, count[k.owner])
	}
	var oldest [sha256.Size]byte
	for key, k := range v.entries {
		if o, ok := v.entries[oldest]; count[k.owner] == most && (!ok || k.used.Before(o.used)) {
			oldest = key
		}
	}
	delete(v.entries, oldest)
}

// get returns the value stored under a secret, and restarts its idle timeout. If remove is true, get deletes the value
// instead.
func (v *secretStore[V]) get(now time.Time, secret string, remove bool) (V, bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.dropExpired(now)
	key := sha256.Sum256([]byte(secret))
	k, ok := v.entries[key]
	delete(v.entries, key)
	if ok && !remove {
		v.entries[key] = storedSecret[V]{k.value, k.owner, k.created, now}
	}
	return k.value, ok
}

// visitor is a user who has logged in to the web page.
type visitor struct {
	Name string

	usedPassword    bool   // The session counts only with a client certificate, if the port requires one.
	isUser          bool   // The visitor is a user in the replicated state, which defines the role.
	key             string // that user's key at the time of the login
	requester       Requester
	credentialsHash [sha256.Size]byte // the hash of the credentials and CAs at the time of authentication
}

// Requester identifies the node that requested a login code for the web page. The values come from that node's TLS
// certificate.
type Requester struct {
	Node      fsm.NodeID
	IsArbiter bool
}

// role returns the permissions of a logged-in visitor, or "" if the session is no longer valid. A named user has the
// role that the cluster state s gives that user. Any other visitor has the operator role, which suffices for every
// action of the web page.
//
// A visitor may have logged in with a single-use code that a node requested. The session then rests on trust in that
// node. It ends when the node is removed, and it is limited to the viewer role if the node is an arbiter.
func (v visitor) role(s *fsm.State, now time.Time) fsm.Role {
	if s != nil && v.requester.Node != "" {
		if _, removed := s.Removed[v.requester.Node]; removed {
			return ""
		}
	}
	role := fsm.Operator
	if v.isUser {
		u, ok := s.UserOf(v.key)
		if !ok || !u.Expires.IsZero() && !now.Before(u.Expires) {
			return ""
		}
		role = u.Role
	}
	if v.requester.IsArbiter {
		return fsm.Viewer
	}
	return role
}

// hashCredentialsAndCAs returns a hash of the REST API's credentials and the trusted CAs. Login codes and sessions
// become invalid when the hash changes. The CAs are included because anyone who has a CA's key can forge a node's
// certificate, and use it to request a login code.
func (s *Server) hashCredentialsAndCAs() [sha256.Size]byte {
	credentials := s.cfg.Auth.HashCredentials()
	return sha256.Sum256(append(credentials[:], s.cfg.TrustedCAs()...))
}

// isValid reports whether the visitor's login code or session is still valid: the credentials and CAs are unchanged,
// and the visitor still has a role.
func (s *Server) isValid(v visitor, state *fsm.State) bool {
	return v.credentialsHash == s.hashCredentialsAndCAs() && v.role(state, s.now()) != ""
}

// IssueLoginCode returns a single-use code for logging in to the web page, which expires after a minute. The code and
// the resulting session become invalid when the requesting node is removed, or when the trusted CAs change
// (design/interfaces.md#rotation).
func (s *Server) IssueLoginCode(ctx context.Context, from Requester, r PageRequest) string {
	v := visitor{Name: r.By, isUser: r.User, requester: from, credentialsHash: s.hashCredentialsAndCAs()}
	if r.User {
		v.key = s.cfg.Source.Status(ctx).State.Users[r.By].Key
	}
	return s.codes.put(s.now(), v.Name, v)
}

// identifyVisitor identifies the client by its session cookie. It returns nil for an unauthenticated client.
func (s *Server) identifyVisitor(r *http.Request, state *fsm.State) *visitor {
	c, err := r.Cookie(cookieName)
	if err != nil || r.TLS == nil {
		return nil
	}
	v, ok := s.sessions.get(s.now(), c.Value, false)
	if !ok || !s.isValid(v, state) || v.usedPassword && s.cfg.Auth.CheckClientCertificate(r) != nil {
		return nil
	}
	return &v
}

// redirectTargets matches the paths to which a login may redirect.
var redirectTargets = regexp.MustCompile(
	`^/ui/(group/\d+(/why)?|failovers|citus|backups|settings|history|runbook/[a-z-]+)$`)

func redirectTarget(r *http.Request) string {
	for _, path := range []string{r.FormValue("next"), r.URL.Path} {
		if redirectTargets.MatchString(path) {
			return path
		}
	}
	return "/ui/"
}

func (s *Server) renderLoginForm(w http.ResponseWriter, r *http.Request, status int, refusal string) {
	p := s.newPageData(r)
	body := struct {
		Refusal, Next, Elsewhere string
		Secure, Passwords        bool
	}{Refusal: refusal, Next: redirectTarget(r), Secure: r.TLS != nil, Passwords: s.cfg.Passwords}
	if s.cfg.HTTPS {
		body.Elsewhere = "https://" + r.Host + "/ui/login?next=" + body.Next
	}
	p.Title, p.Body = "Log in", body
	s.render(w, p, status, "login")
}

func (s *Server) login(w http.ResponseWriter, r *http.Request) {
	if r.TLS == nil {
		s.renderLoginForm(w, r, http.StatusForbidden, "Login requires HTTPS. "+
			"If you sent a password without encryption, change it.")
		return
	}
	v := visitor{Name: r.PostFormValue("user"), usedPassword: true, credentialsHash: s.hashCredentialsAndCAs()}
	if err := s.cfg.Auth.CheckClientCertificate(r); err != nil && v.Name != "" {
		s.renderLoginForm(w, r, http.StatusForbidden,
			"A login with a password also requires a valid client certificate: "+err.Error()+".")
		return
	}
	status := s.cfg.Auth.AttemptLogin(r, func() (ok bool) {
		if v.Name != "" {
			return s.cfg.Auth.IsValidPassword(v.Name, r.PostFormValue("password"))
		}
		v, ok = s.codes.get(s.now(), strings.ToUpper(strings.TrimSpace(r.PostFormValue("code"))), true)
		if !ok || !s.isValid(v, s.cfg.Source.Status(r.Context()).State) {
			v = visitor{}
			return false
		}
		return true
	})
	switch {
	case status == http.StatusTooManyRequests:
		s.renderLoginForm(w, r, status, "Too many logins from this address failed. Wait a minute.")
	case status != http.StatusOK && v.Name != "":
		s.renderLoginForm(w, r, status, "The user name or the password is wrong.")
	case status != http.StatusOK:
		s.renderLoginForm(w, r, status, "The login code was already used, is older than 60 s, or is for another "+
			"node. Run 'matriarch ui' to get a new code.")
	default:
		s.endSession(r) // The new cookie replaces the old one, so no logout could end the old session.
		audit.Entry{User: v.Name, Address: r.RemoteAddr, Action: "http_login"}.Log(s.cfg.Log, true)
		setCookie(w, s.sessions.put(s.now(), v.Name, v), int(s.sessions.lifetime.Seconds()))
		http.Redirect(w, r, redirectTarget(r), http.StatusSeeOther)
	}
}

func (s *Server) endSession(r *http.Request) {
	if c, err := r.Cookie(cookieName); err == nil {
		s.sessions.get(s.now(), c.Value, true)
	}
}

func (s *Server) logout(w http.ResponseWriter, r *http.Request) {
	s.endSession(r)
	setCookie(w, "", -1)
	http.Redirect(w, r, "/ui/login", http.StatusSeeOther)
}

// setCookie sets the session cookie. SameSite is Lax, so that a user who follows a link in an alert stays logged in.
func setCookie(w http.ResponseWriter, value string, seconds int) {
	http.SetCookie(w, &http.Cookie{
		Name: cookieName, Value: value, Path: "/", MaxAge: seconds, Secure: true, HttpOnly: true,
		SameSite: http.SameSiteLaxMode,
	})
}

func clientHost(r *http.Request) string {
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	return host
}
