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
	"matriarch/rpc"
	"matriarch/transport"
)

// request is one that changes something.
type request struct {
	by   string // for the history
	body []byte
}

// answer is what became of it, in Patroni's words and with its code: a text, or a document as JSON.
type answer struct {
	code int
	said any
}

// refusal is an error with its code. Any other error is a 503, Patroni's code for what did not work.
type refusal struct {
	code int
	error
}

func refuse(code int, format string, args ...any) error {
	return refusal{code, fmt.Errorf(format, args...)}
}

func bad(format string, args ...any) error { return refuse(http.StatusBadRequest, format, args...) }

// writeHandler answers a request that changes something.
type writeHandler func(context.Context, request) (answer, error)

// writes are the requests that change something. Each returns when it is done, or clearly will not be: Patroni's clients take 200 for that.
func (s *Server) writes() map[string]writeHandler {
	return map[string]writeHandler{
		"POST /switchover":   func(ctx context.Context, r request) (answer, error) { return s.changePrimary(ctx, fsm.Switchover, r) },
		"POST /failover":     func(ctx context.Context, r request) (answer, error) { return s.changePrimary(ctx, fsm.Failover, r) },
		"DELETE /switchover": s.cancelScheduled(fsm.Switchover, "scheduled switchover deleted", "no switchover is scheduled"),
		"POST /restart":      s.restart,
		"DELETE /restart":    s.cancelScheduled(fsm.Restart, "scheduled restart deleted", "no restarts are scheduled"),
		"POST /reload":       s.reload,
		"POST /reinitialize": s.reinitialize,
		"PATCH /config":      func(ctx context.Context, r request) (answer, error) { return s.configure(ctx, r, false) },
		"PUT /config":        func(ctx context.Context, r request) (answer, error) { return s.configure(ctx, r, true) },
	}
}

// writing asks for the credential, then carries out. A client that hangs up stops nothing.
func (s *Server) writing(do writeHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !s.cfg.Access.Writes {
			s.notOffered(w, r)
			return
		}
		if !s.gate.authorised(w, r) {
			return
		}
		if err := foreignPages.Check(r); err != nil {
			writeError(w, http.StatusForbidden, "cross_origin", "a web page of another site sent this", "")
			return
		}
		if kind, ok := jsonBody(r); !ok {
			writeError(w, http.StatusUnsupportedMediaType, "content_type", fmt.Sprintf("the body is %s, and only application/json is understood", kind), "")
			return
		}
		var a answer
		body, err := io.ReadAll(r.Body)
		if _, large := errors.AsType[*http.MaxBytesError](err); large {
			err = refuse(http.StatusRequestEntityTooLarge, "a request may have %d bytes", maxBody)
		}
		if err == nil {
			conn := http.NewResponseController(w) // tests have none
			_, _ = conn.SetReadDeadline(time.Time{}), conn.SetWriteDeadline(time.Time{})
			a, err = do(context.WithoutCancel(r.Context()), request{"http client " + clientOf(r).String(), body})
			_ = conn.SetWriteDeadline(time.Now().Add(readTimeout))
		}
		if err != nil {
			a = answer{http.StatusServiceUnavailable, err.Error()}
			if why, ok := errors.AsType[refusal](err); ok {
				a.code = why.code
			}
		}
		a.write(w)
	}
}

func (a answer) write(w http.ResponseWriter) {
	text, ok := a.said.(string)
	if !ok {
		writeJSON(w, a.code, a.said)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff") // it may name what the client sent
	w.WriteHeader(a.code)
	_, _ = io.WriteString(w, text)
}

// foreignPages protects a browser that knows a credential.
var foreignPages = http.NewCrossOriginProtection()

// jsonBody reports whether a body is said to be JSON. curl -d calls everything a form, as in Patroni's own examples, and saying nothing is
// as common.
func jsonBody(r *http.Request) (string, bool) {
	said := r.Header.Get("Content-Type")
	kind, _, err := mime.ParseMediaType(said)
	if said == "" || kind == "application/json" || kind == "application/x-www-form-urlencoded" {
		return kind, err == nil || said == ""
	}
	return strconv.Quote(said), false
}

// notOffered names the methods that the path has.
func (s *Server) notOffered(w http.ResponseWriter, r *http.Request) {
	allow := []string{"GET", "HEAD", "OPTIONS"}
	code, why, hint := "read_only", ": this interface only reads", "use the command line: matriarch --help; or set api.writes"
	if s.cfg.Access.Writes {
		code, why, hint = "method_not_allowed", " for "+r.URL.Path, "see docs/clients.md for the supported requests"
		for pattern := range s.writes() {
			if method, path, _ := strings.Cut(pattern, " "); path == r.URL.Path {
				allow = append(allow, method)
			}
		}
		slices.Sort(allow)
	}
	w.Header().Set("Allow", strings.Join(allow, ", "))
	writeError(w, http.StatusMethodNotAllowed, code, r.Method+" is not offered"+why, hint)
}

// decode is strict: a mistyped key must not mean something else than was meant. No body is an empty object.
func (r request) decode(into any) error {
	if len(bytes.TrimSpace(r.body)) == 0 {
		return nil
	}
	d := json.NewDecoder(bytes.NewReader(r.body))
	d.DisallowUnknownFields()
	d.UseNumber() // 1048576 shall not become 1.048576e+06
	if err := d.Decode(into); err != nil {
		return bad("read the request: %w", err)
	}
	if d.More() {
		return bad("read the request: there is more than one document")
	}
	return nil
}

// needed decodes a body that must be there.
func (r request) needed(into any) error {
	if len(bytes.TrimSpace(r.body)) == 0 {
		return refuse(http.StatusLengthRequired, "a JSON document is needed")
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
		return refusal{status, err}
	}
	return err
}
