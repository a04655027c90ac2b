package rest

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"matriarch/internal/api/metrics"
	"matriarch/internal/ops/admin"
	"matriarch/internal/takeover"
	"matriarch/internal/util/limit"
)

// Config configures a Server.
type Config struct {
	Source  admin.Node
	Metrics *metrics.Metrics // If nil, there is no /metrics.
	Log     *slog.Logger
	Access  Access
	TLS     *tls.Config // for HTTPS on the same port. If nil, no credential is accepted.
	// InterimRole, if not nil, returns the role of a server that is being handed over from or to Patroni.
	InterimRole func() (takeover.Role, bool)
}

const (
	readTimeout = 10 * time.Second
	idleTimeout = time.Minute
	maxHeader   = 16 << 10
	maxBody     = 16 << 10
)

// Server is a node's HTTP server.
type Server struct {
	cfg  Config
	http *http.Server
	page http.Handler // nil until Mount
	now  func() time.Time

	listener atomic.Pointer[limit.Listener] // nil until Serve

	requests, failedLogins *rateLimiter
	renders                limit.Semaphores
	denials, knownClients  limit.LogRate
}

// New returns a server that does not accept connections until Serve is called.
func New(cfg Config) *Server {
	s := &Server{
		cfg: cfg, now: time.Now,
		requests:     newLimiter(float64(cfg.Access.Rate), 2*cfg.Access.Rate),
		failedLogins: newLimiter(failedLoginsPerMinute/60.0, failedLoginsPerMinute),
	}
	s.http = &http.Server{
		Handler: s.Handler(), DisableGeneralOptionsHandler: true, MaxHeaderBytes: maxHeader, ConnContext: storeConn,
		ReadHeaderTimeout: readTimeout / 2, ReadTimeout: readTimeout, WriteTimeout: readTimeout,
		IdleTimeout: idleTimeout, ErrorLog: slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),
	}
	return s
}

// Serve answers requests on l. It returns nil after Close.
func (s *Server) Serve(l net.Listener) error {
	limited := limitConnections(l)
	s.listener.Store(limited)
	l = sniffListener{limited, s.cfg.TLS}
	if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("could not serve HTTP on %s: %w", l.Addr(), err)
	}
	return nil
}

// DisableKeepAlives closes each connection as soon as it is idle.
func (s *Server) DisableKeepAlives() { s.http.SetKeepAlivesEnabled(false) }

// HasConnections reports whether a client is connected.
func (s *Server) HasConnections() bool {
	l := s.listener.Load()
	return l != nil && l.CountOpen() > 0
}

// Close closes the listener and all connections.
func (s *Server) Close() error { return s.http.Close() }

// Handler returns the handler of all paths.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	for path, check := range healthChecks {
		if path == "/" {
			path = "/{$}"
		}
		mux.HandleFunc(path, s.guardRead(s.serveCheck(check)))
	}
	for path, v := range resources {
		mux.HandleFunc(path, s.guardRead(s.limitRenders(s.serveResource(v))))
	}
	if s.page != nil {
		mux.Handle("/ui", s.page)
		mux.Handle("/ui/", s.page)
	}
	if s.cfg.Metrics != nil {
		mux.HandleFunc("/metrics", s.guardRead(s.limitRenders(s.serveMetrics)))
	}
	for pattern, do := range s.writeHandlers() {
		mux.HandleFunc(pattern, s.guardWrite(do))
	}
	mux.HandleFunc("/", s.guardRead(func(w http.ResponseWriter, r *http.Request) {
		writeError(w, http.StatusNotFound, "not_found", fmt.Sprintf("path %s does not exist", r.URL.Path),
			"see docs/reference/rest-api.md for the supported paths; /cluster lists the members")
	}))
	return withTLSState(s.checkClient(withCleanPath(http.MaxBytesHandler(mux, maxBody))))
}

// guardRead wraps a read-only handler. It accepts GET and HEAD, answers OPTIONS like HEAD, and refuses all other
// methods.
func (s *Server) guardRead(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case http.MethodGet, http.MethodHead:
			next(w, r)
		case http.MethodOptions:
			next(&bufferedBody{ResponseWriter: w}, r) // The body is never sent.
		default:
			s.refuseMethod(w, r)
		}
	}
}

// serveCheck returns the handler of a health check, which answers 200 or 503. The body contains only the public fields
// of the node's status, even if the client has authenticated.
func (s *Server) serveCheck(check healthCheck) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		st := s.cfg.Source.Status(r.Context())
		pass := check(st, r.URL.Query())
		if s.cfg.InterimRole != nil {
			if role, isInterim := s.cfg.InterimRole(); isInterim {
				pass = passesInInterim(r.URL.Path, role, st)
			}
		}
		code := http.StatusServiceUnavailable
		if pass && matchesTags(st, r.URL) {
			code = http.StatusOK
		}
		if s.cfg.Access.ReadsClosed {
			w.WriteHeader(code) // A load balancer needs only the status code.
			return
		}
		writeJSON(w, code, keepPublicFields(buildNodeStatus(st), publicNodeFields))
	}
}

// serveResource returns the handler of a JSON endpoint. An authenticated client gets the whole resource, and any other
// client gets only the public fields. A wrong credential is refused and counts as a failed login.
func (s *Server) serveResource(v resource) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		whole := v.public == nil || r.Header.Get("Authorization") != "" || !s.mayReadPublicFields(r)
		if whole {
			if !s.authenticate(w, r) {
				return
			}
			entry := s.describeRequest(r)
			entry.Action = r.Method + " " + r.Pattern
			if s.knownClients.Allow(entry.User + " " + clientAddr(r).String() + " " + entry.Action) {
				entry.Log(s.cfg.Log, true)
			}
		}
		st := s.cfg.Source.Status(r.Context())
		if v.needsState && st.AwaitsFirstKeepalives() {
			st = admin.ReadSettledStatus(r.Context(), s.cfg.Source)
		}
		if v.needsState && (st.State == nil || st.State.Cluster.ID == "") { // The node has just started.
			writeError(w, http.StatusServiceUnavailable, "no_state", "this node has not received the cluster state yet",
				"send the request to another node, or wait until this node has contact with the Raft leader")
			return
		}
		out := v.view(st)
		if !whole {
			out = keepPublicFields(out, v.public)
		}
		writeJSON(w, http.StatusOK, out)
	}
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		writeError(w, http.StatusInternalServerError, "internal", "could not encode the response: "+err.Error(), "")
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_, _ = w.Write(append(b, '\n'))
}

// apiError is the JSON body of an error response. The handlers of write requests send their errors as plain text
// instead, as Patroni does.
type apiError struct {
	Error struct {
		Code    string `json:"code"`
		Message string `json:"message"`
		Hint    string `json:"hint,omitempty"`
	} `json:"error"`
}

func writeError(w http.ResponseWriter, status int, code, message, hint string) {
	var e apiError
	e.Error.Code = code
	e.Error.Message = message
	e.Error.Hint = hint
	writeJSON(w, status, e)
}
