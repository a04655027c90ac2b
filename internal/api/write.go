package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/ops"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// request is an authorized request that changes something.
type request struct {
	pattern string // the key in writeHandlers
	by      string // for the history
	body    []byte
}

// answer is the response to a request, with Patroni's status and wording. A string is sent as text, and any other body
// as JSON.
type answer struct {
	status int
	body   any
}

// statusError is an error with an HTTP status. Any other error is answered with 503, Patroni's status for a failure.
type statusError struct {
	status int
	error
}

func statusErrorf(code int, format string, args ...any) error {
	return statusError{code, fmt.Errorf(format, args...)}
}

func badRequestf(format string, args ...any) error {
	return statusErrorf(http.StatusBadRequest, format, args...)
}

// writeHandler answers a request that changes something.
type writeHandler func(context.Context, request) (answer, error)

// writeHandlers returns the handlers by their patterns. Each waits until its work has succeeded or failed, because
// Patroni's clients take 200 for success.
func (s *Server) writeHandlers() map[string]writeHandler {
	return map[string]writeHandler{
		"POST /switchover": s.changePrimary,
		"POST /failover":   s.changePrimary,
		"DELETE /switchover": s.cancelScheduled(fsm.Switchover, "scheduled switchover deleted",
			"no switchover is scheduled"),
		"POST /restart":      s.restart,
		"DELETE /restart":    s.cancelScheduled(fsm.Restart, "scheduled restart deleted", "no restarts are scheduled"),
		"POST /reload":       s.reload,
		"POST /reinitialize": s.reinitialize,
		"PATCH /config":      s.configure,
		"PUT /config":        s.configure,
	}
}

// guardWrite checks the credential, the origin and the body of a request, and then calls the handler. The handler
// continues if the client disconnects.
func (s *Server) guardWrite(do writeHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !s.cfg.Access.Writes {
			s.refuseMethod(w, r)
			return
		}
		if !s.gate.authorised(w, r) {
			return
		}
		if err := crossOrigin.Check(r); err != nil {
			writeError(w, http.StatusForbidden, "cross_origin", "a web page of another site sent this", "")
			return
		}
		if kind, ok := jsonBody(r); !ok {
			writeError(w, http.StatusUnsupportedMediaType, "content_type",
				fmt.Sprintf("the body is %s, and only application/json is understood", kind), "")
			return
		}
		var a answer
		body, err := io.ReadAll(r.Body)
		if _, large := errors.AsType[*http.MaxBytesError](err); large {
			err = statusErrorf(http.StatusRequestEntityTooLarge, "a request may have %d bytes", maxBody)
		}
		if err == nil {
			conn := http.NewResponseController(w) // tests have none
			_, _ = conn.SetReadDeadline(time.Time{}), conn.SetWriteDeadline(time.Time{})
			a, err = do(context.WithoutCancel(r.Context()), request{r.Pattern, "http client " + clientOf(r).String(), body})
			_ = conn.SetWriteDeadline(time.Now().Add(readTimeout))
		}
		if err != nil {
			a = answer{http.StatusServiceUnavailable, err.Error()}
			if why, ok := errors.AsType[statusError](err); ok {
				a.status = why.status
			}
		}
		a.write(w)
	}
}

func (a answer) write(w http.ResponseWriter) {
	text, ok := a.body.(string)
	if !ok {
		writeJSON(w, a.status, a.body)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff") // it may name what the client sent
	w.WriteHeader(a.status)
	_, _ = io.WriteString(w, text)
}

// crossOrigin protects a browser that has a credential from requests of other sites.
var crossOrigin = http.NewCrossOriginProtection()

// jsonBody returns the content type, and whether the body may be read as JSON. It accepts a missing type, and also a
// form, which curl -d sends in Patroni's own examples.
func jsonBody(r *http.Request) (string, bool) {
	said := r.Header.Get("Content-Type")
	kind, _, err := mime.ParseMediaType(said)
	if said == "" || kind == "application/json" || kind == "application/x-www-form-urlencoded" {
		return kind, err == nil || said == ""
	}
	return strconv.Quote(said), false
}

// refuseMethod answers 405 with the methods that the path supports.
func (s *Server) refuseMethod(w http.ResponseWriter, r *http.Request) {
	allow := []string{"GET", "HEAD", "OPTIONS"}
	code, why, hint := "read_only", ": this interface only reads",
		"use the command line: matriarch --help; or set api.writes"
	if s.cfg.Access.Writes {
		code, why, hint = "method_not_allowed", " for "+r.URL.Path, "see docs/clients.md for the supported requests"
		for pattern := range s.writeHandlers() {
			if method, path, _ := strings.Cut(pattern, " "); path == r.URL.Path {
				allow = append(allow, method)
			}
		}
		slices.Sort(allow)
	}
	w.Header().Set("Allow", strings.Join(allow, ", "))
	writeError(w, http.StatusMethodNotAllowed, code, r.Method+" is not offered"+why, hint)
}

// decode refuses unknown keys, so that a typing error cannot change the meaning. An empty body is an empty object.
func (r request) decode(into any) error {
	if len(bytes.TrimSpace(r.body)) == 0 {
		return nil
	}
	d := json.NewDecoder(bytes.NewReader(r.body))
	d.DisallowUnknownFields()
	d.UseNumber() // 1048576 shall not become 1.048576e+06
	if err := d.Decode(into); err != nil {
		return badRequestf("read the request: %w", err)
	}
	if d.More() {
		return badRequestf("read the request: there is more than one document")
	}
	return nil
}

// decodeRequired is decode for a body that must not be empty.
func (r request) decodeRequired(into any) error {
	if len(bytes.TrimSpace(r.body)) == 0 {
		return statusErrorf(http.StatusLengthRequired, "a JSON document is needed")
	}
	return r.decode(into)
}

// runner returns the Runner for a request. See ops.Local for readsLog.
func (s *Server) runner(r request, readsLog bool) *ops.Runner {
	client := ops.Local{Node: s.cfg.Source, Authorize: s.authorizeCall, ReadsLog: readsLog}
	return &ops.Runner{Client: client, By: r.by, Now: time.Now}
}

// authorizeCall limits the procedures to the calls that Patroni's requests need. In particular, a client cannot create
// a backup repository, and can restart or clone only the node that it has asked.
func (s *Server) authorizeCall(to fsm.Node, m *rpc.Method, _ any) error {
	switch m.Name {
	case admin.CheckPermission.Name, admin.Status.Name, admin.UnloggedTables.Name, admin.ValidateParameters.Name,
		admin.CheckRepository.Name:
		return nil
	case admin.RestartStandby.Name, admin.Reinit.Name:
		if to.ID == s.cfg.Source.Status(context.Background()).Node {
			return nil
		}
	}
	return fmt.Errorf("the REST API may not make the call %s on %s", m.Name, to.Name)
}

// withRefusalStatus gives err the HTTP status if the cluster has refused a command, and otherwise returns it unchanged.
func withRefusalStatus(err error, status int) error {
	_, isRefusal := errors.AsType[*ops.RefusedError](err)
	if e, ok := errors.AsType[*transport.Error](err); isRefusal || ok && e.Code == transport.CodeRefused {
		return statusError{status, err}
	}
	return err
}
