package api

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"matriarch/internal/admin"
	"matriarch/internal/limit"
	"matriarch/internal/obs"
)

// Config is what a server is made of. Metrics may be nil: then /metrics is not found.
type Config struct {
	Source  admin.Node
	Metrics *obs.Metrics
	Log     *slog.Logger
	Access  Access
	TLS     *tls.Config // for HTTPS on the same port; nil: plain HTTP only, and no credential counts
}

const (
	readTimeout = 10 * time.Second
	idleTimeout = time.Minute
	maxHeader   = 16 << 10
	maxBody     = 16 << 10
)

// Server answers HTTP.
type Server struct {
	cfg  Config
	gate *gate
	http *http.Server
	page http.Handler // nil: none

	renders limit.Semaphores
}

// New makes a server; Serve starts it.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, gate: newGate(cfg.Access)}
	s.http = &http.Server{
		Handler: s.Handler(), ReadHeaderTimeout: readTimeout / 2, ReadTimeout: readTimeout, WriteTimeout: readTimeout, IdleTimeout: idleTimeout,
		DisableGeneralOptionsHandler: true, MaxHeaderBytes: maxHeader, ErrorLog: slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug), ConnContext: storeConn,
	}
	return s
}

// Serve answers on l until Close; then it returns nil.
func (s *Server) Serve(l net.Listener) error {
	l = sniffListener{&limitListener{Listener: l}, s.cfg.TLS}
	if err := s.http.Serve(l); err != nil && !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve HTTP on %s: %w", l.Addr(), err)
	}
	return nil
}

// Close ends the server and its connections.
func (s *Server) Close() error { return s.http.Close() }

// Handler answers all paths.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	for path, check := range checks() {
		if path == "/" {
			path = "/{$}"
		}
		mux.HandleFunc(path, s.guardRead(s.check(check)))
	}
	for path, v := range resources() {
		mux.HandleFunc(path, s.guardRead(s.limitRenders(s.show(v))))
	}
	if s.page != nil {
		mux.Handle("/ui", s.page)
		mux.Handle("/ui/", s.page)
	}
	if s.cfg.Metrics != nil {
		mux.HandleFunc("/metrics", s.guardRead(s.limitRenders(s.metrics)))
	}
	for pattern, do := range s.writeHandlers() {
		mux.HandleFunc(pattern, s.guardWrite(do))
	}
	mux.HandleFunc("/", s.guardRead(func(w http.ResponseWriter, r *http.Request) {
		writeError(w, http.StatusNotFound, "not_found", fmt.Sprintf("there is no %s here", r.URL.Path), "see docs for the paths; /cluster shows the cluster")
	}))
	return withTLSState(s.gate.enter(withCleanPath(http.MaxBytesHandler(mux, maxBody))))
}

// guardRead refuses every method that would change something, and answers OPTIONS like HEAD.
func (s *Server) guardRead(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case http.MethodGet, http.MethodHead:
			next(w, r)
		case http.MethodOptions:
			next(statusOnly{w}, r)
		default:
			s.refuseMethod(w, r)
		}
	}
}

// statusOnly drops the body, as net/http does for HEAD.
type statusOnly struct{ http.ResponseWriter }

func (w statusOnly) Write(b []byte) (int, error) { return len(b), nil }

// check answers 200 or 503 with the node's status. It asks for no credential, and shows no more to who has one.
func (s *Server) check(ok checkFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		st := s.cfg.Source.Status(r.Context())
		pass, err := ok(st, r.URL.Query())
		if err != nil {
			writeError(w, http.StatusBadRequest, "bad_request", err.Error(), "")
			return
		}
		code := http.StatusServiceUnavailable
		if pass {
			code = http.StatusOK
		}
		if s.cfg.Access.ReadsClosed {
			w.WriteHeader(code) // the status is all that a load balancer needs
			return
		}
		writeJSON(w, code, keepPublicFields(nodeStatus(st), publicNodeFields))
	}
}

// show returns the whole resource to a client with a credential, and its public fields to other clients. A wrong
// credential is refused, so that it counts against the limit on guesses.
func (s *Server) show(v resource) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		whole := v.public == nil || s.cfg.Access.ReadsClosed || s.cfg.Access.hasCredential(r)
		if whole && !s.gate.authorised(w, r) {
			return
		}
		st := s.cfg.Source.Status(r.Context())
		if v.needsState && (st.State == nil || st.State.Cluster.ID == "") { // it has just started
			writeError(w, http.StatusServiceUnavailable, "no_state", "this node has no copy of the cluster's state yet", "ask another node, or wait until it has heard from a Raft leader")
			return
		}
		out := v.view(st)
		if !whole {
			out = keepPublicFields(out, v.public)
		}
		writeJSON(w, http.StatusOK, out)
	}
}

func (s *Server) metrics(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Access.ReadsClosed && !s.gate.authorised(w, r) {
		return
	}
	st := s.cfg.Source.Status(r.Context())
	m := s.cfg.Metrics
	if n, _ := st.OwnNode(); !n.Arbiter() { // there is no PostgreSQL to tell of
		m.SetPatroni(patroniMetrics(st))
	}
	m.SetStatus(st)
	m.Handler().ServeHTTP(w, r)
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		writeError(w, http.StatusInternalServerError, "internal", "encode the answer: "+err.Error(), "")
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_, _ = w.Write(append(b, '\n'))
}

// apiError is the body of every answer that is an error.
type apiError struct {
	Error struct {
		Code    string `json:"code"`
		Message string `json:"message"`
		Hint    string `json:"hint,omitempty"`
	} `json:"error"`
}

func writeError(w http.ResponseWriter, status int, code, message, hint string) {
	var e apiError
	e.Error.Code, e.Error.Message, e.Error.Hint = code, message, hint
	writeJSON(w, status, e)
}
