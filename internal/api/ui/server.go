package ui

import (
	"bytes"
	"context"
	"crypto/sha256"
	"embed"
	"html/template"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"matriarch/internal/citusops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/limit"
	"matriarch/internal/view"
)

// Config holds the dependencies and the settings of a Server.
type Config struct {
	Source admin.Node
	Auth   Authenticator
	Log    *slog.Logger
	Now    func() time.Time
	// TrustedCAs returns the certificates of the CAs that the node currently trusts for connections between nodes.
	TrustedCAs func() []byte

	Writes      bool // Actions are enabled (api.writes: on).
	ReadsClosed bool // Every page needs a login (api.reads: closed).
	HTTPS       bool // The port requires HTTPS. Links to other nodes use HTTPS too.
	Passwords   bool // A login with a password is offered (api.username is set).
}

// Authenticator checks logins to the web page. rest.Server implements it, so that the web page and the REST API share
// their credentials and their limit on failed logins.
type Authenticator interface {
	CheckClientCertificate(*http.Request) error
	AttemptLogin(r *http.Request, right func() bool) (status int)
	IsValidPassword(user, password string) bool
	HashCredentials() [sha256.Size]byte
}

const (
	maxRendering          = 8
	renderSlotTimeout     = 500 * time.Millisecond // how long a request waits for a slot
	contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src " +
		"'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)

// renderSlotsPerClient limits how many pages are rendered, or wait for a render slot, for one client at a time.
const renderSlotsPerClient = 2

//go:embed templates static
var files embed.FS

// templates returns the HTML templates. They are parsed on first use, so that the sentinel and the command line, which
// run the same binary, do not pay for parsing them.
var templates = sync.OnceValue(func() *template.Template {
	funcs := template.FuncMap{"time": formatTime, "markdown": renderMarkdown, "capitalize": capitalize}
	return template.Must(template.New("").Funcs(funcs).ParseFS(files, "templates/*.html"))
})

// livePages lists the pages that refresh themselves in the browser. It maps the name of each page's template to the
// function that fills in the page's data.
var livePages = map[string]func(*pageData){
	"overview": (*pageData).fillOverview, "group": (*pageData).fillGroup, "why": (*pageData).fillExplanation,
	"failovers": (*pageData).fillFailovers,
	"citus":     (*pageData).fillCitus, "backups": (*pageData).fillBackups, "settings": (*pageData).fillSettings,
	"history": (*pageData).fillHistory,
}

// menuPages are the pages that the main menu offers only after a login.
var menuPages = []string{"failovers", "citus", "backups", "settings", "history"}

// Server is the http.Handler of the web page. It holds the login sessions and caches the answers of other nodes.
type Server struct {
	cfg         Config
	handler     http.Handler
	now         func() time.Time
	renderSlots chan struct{}
	clients     limit.Semaphores // limits the render slots of each client

	codes    secretStore[visitor]
	sessions secretStore[visitor]
	forms    secretStore[confirmationForm]
	restarts secretStore[*standbyRestart]
	statuses fetchCache[view.Status]
	citus    fetchCache[[]citusops.Answer]
	lags     lagHistory
	denials  limit.LogRate
}

// New returns a Server. The caller must also start Run, which collects the samples for the charts of replication lag.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, now: cfg.Now, renderSlots: make(chan struct{}, maxRendering)}
	s.codes.lifetime, s.codes.idleTimeout = time.Minute, time.Minute
	s.sessions.lifetime, s.sessions.idleTimeout = 12*time.Hour, 30*time.Minute
	s.forms.lifetime, s.forms.idleTimeout = 10*time.Minute, 10*time.Minute
	s.restarts.lifetime, s.restarts.idleTimeout = s.sessions.lifetime, s.sessions.idleTimeout
	s.statuses.interval, s.statuses.timeout = time.Second, time.Second
	s.citus.interval, s.citus.timeout = 5*time.Second, 15*time.Second
	mux := http.NewServeMux() // The HTTP port has already removed a trailing slash from the path.
	mux.HandleFunc("GET /ui", s.livePageHandler("overview"))
	mux.HandleFunc("GET /ui/group/{group}", s.livePageHandler("group"))
	mux.HandleFunc("GET /ui/group/{group}/why", s.livePageHandler("why"))
	for _, name := range menuPages {
		mux.HandleFunc("GET /ui/"+name, s.livePageHandler(name))
	}
	mux.HandleFunc("GET /ui/runbook", s.serveRunbook)
	mux.HandleFunc("GET /ui/runbook/{name}", s.serveRunbook)
	mux.HandleFunc("GET /ui/group/{group}/{action}", s.serveDryRun)
	mux.HandleFunc("POST /ui/group/{group}/{action}", s.submitForm)
	mux.HandleFunc("GET /ui/login", func(w http.ResponseWriter, r *http.Request) {
		s.renderLoginForm(w, r, http.StatusOK, "")
	})
	mux.HandleFunc("POST /ui/login", s.login)
	mux.HandleFunc("POST /ui/logout", s.logout)
	contentTypes := map[string]string{"page.css": "text/css", "page.js": "text/javascript", "icon.svg": "image/svg+xml"}
	for name, kind := range contentTypes {
		mux.HandleFunc("GET /ui/static/"+name, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", kind+"; charset=utf-8")
			http.ServeFileFS(w, r, files, "static/"+name)
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { s.notFound(w, s.newPageData(r)) })
	s.handler = http.NewCrossOriginProtection().Handler(mux)
	return s
}

// ServeHTTP implements http.Handler. It sets no HSTS header, which would also apply to the host's other ports.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-store")
	s.handler.ServeHTTP(w, r)
}

// livePageHandler returns the handler of the named self-refreshing page. A client that has not logged in gets the login
// form. The exceptions are the overview and the group pages: alerts link to them, so they show such a client a reduced,
// public overview.
func (s *Server) livePageHandler(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		p := s.newPageData(r)
		p.Live = true
		switch {
		case p.Who == nil && (s.cfg.ReadsClosed || name != "overview" && name != "group"):
			s.renderLoginForm(w, r, http.StatusForbidden, "")
			return
		case p.st.State == nil || p.st.State.Cluster.ID == "":
			s.renderMessage(w, p, http.StatusOK, "No status yet", "This node has not reached a Raft leader "+
				"since it started, and has no copy of the cluster's state. Open the page of another node, or see "+
				"'matriarch runbook lost-majority'.")
			return
		case !p.findGroup():
			s.notFound(w, p)
			return
		}
		s.fetchRemoteStatuses(p, name == "citus")
		if p.Who == nil {
			s.render(w, p, http.StatusOK, "overview", (*pageData).fillPublicOverview)
			return
		}
		s.render(w, p, http.StatusOK, name, (*pageData).fillSummary, livePages[name])
	}
}

// acquireRenderSlot acquires the semaphore that limits how many pages are rendered concurrently. It reports false after
// a timeout. Each client (a user, or an IP address without a login) may hold or wait for at most renderSlotsPerClient
// slots, so that it cannot starve other clients.
func (s *Server) acquireRenderSlot(p *pageData) (release func(), ok bool) {
	ctx, cancel := context.WithTimeout(p.r.Context(), renderSlotTimeout)
	defer cancel()
	key := "address " + limit.ClientKey(p.r.RemoteAddr)
	if p.Who != nil {
		key = "visitor " + p.Who.Name
	}
	releaseClient, err := s.clients.Acquire(ctx, key, renderSlotsPerClient)
	if err != nil {
		return nil, false
	}
	select {
	case s.renderSlots <- struct{}{}:
		return func() {
			<-s.renderSlots
			releaseClient()
		}, true
	case <-ctx.Done():
		releaseClient()
		return nil, false
	}
}

// render calls the fill functions on p, executes the named template and sends the result. It releases its render slot
// before it writes the response, so that a slow client cannot hold a slot.
func (s *Server) render(w http.ResponseWriter, p *pageData, status int, name string, fill ...func(*pageData)) {
	release, ok := s.acquireRenderSlot(p)
	if !ok {
		w.Header().Set("Retry-After", "2")
		http.Error(w, "This node is rendering too many pages. Try again, or open another node.",
			http.StatusServiceUnavailable)
		return
	}
	var b bytes.Buffer
	err := func() error {
		defer release()
		for _, f := range fill {
			f(p)
		}
		p.Page = name
		return templates().ExecuteTemplate(&b, name, p)
	}()
	if err != nil {
		s.cfg.Log.Error("could not render the web page", "page", name, "error", err)
		http.Error(w, "Could not render the page: see the node's log, and use 'matriarch status'.",
			http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write(b.Bytes())
}

func (s *Server) renderMessage(w http.ResponseWriter, p *pageData, status int, title, text string) {
	p.Title, p.Body = title, text
	s.render(w, p, status, "message")
}

func (s *Server) notFound(w http.ResponseWriter, p *pageData) {
	p.Live = false
	s.renderMessage(w, p, http.StatusNotFound, "Not found", "There is no such page.")
}
