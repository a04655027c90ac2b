package rest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/audit"
	"matriarch/internal/util/errlist"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// request is an authorized HTTP request that modifies the cluster or the node.
type request struct {
	pattern string // the key in writeHandlers
	by      fsm.Author
	body    []byte

	auditEntry audit.Entry
}

// answer is the response to a write request, with Patroni's HTTP status and wording. A string body is sent as plain
// text, and any other body as JSON.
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

// writeHandler carries out a request that modifies the cluster or the node.
type writeHandler func(context.Context, request) (answer, error)

// writeHandlers returns the handlers of write requests by their ServeMux patterns. A handler answers 200 only after its
// work has succeeded, because Patroni's clients treat 200 as success.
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
		"PATCH /config":      s.updateConfig,
		"PUT /config":        s.updateConfig,
	}
}

// admitWrite checks the credential, the origin and the content type of a request. If it refuses the request, it writes
// the error response.
func (s *Server) admitWrite(w http.ResponseWriter, r *http.Request) bool {
	switch contentType := r.Header.Get("Content-Type"); {
	case !s.cfg.Access.Writes:
		s.refuseMethod(w, r)
	case !s.authenticate(w, r):
	case crossOrigin.Check(r) != nil:
		writeError(w, http.StatusForbidden, "cross_origin", "cross-origin requests from a browser are not allowed", "")
	case !mayBeJSON(contentType):
		writeError(w, http.StatusUnsupportedMediaType, "content_type",
			fmt.Sprintf("Content-Type %q is not supported: use application/json", contentType), "")
	default:
		return true
	}
	return false
}

// guardWrite checks a request, calls the handler, and adds the request to the audit trail. The handler continues if the
// client disconnects.
func (s *Server) guardWrite(do writeHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !s.admitWrite(w, r) {
			audit.Entry{Address: r.RemoteAddr, Action: r.Pattern}.LogDenial(s.cfg.Log, &s.denials)
			return
		}
		entry := s.describeRequest(r)
		var a answer
		body, err := io.ReadAll(r.Body)
		if ops.IsError[*http.MaxBytesError](err) {
			err = statusErrorf(http.StatusRequestEntityTooLarge, "the request body is larger than the limit of %d "+
				"bytes", maxBody)
		}
		if err == nil {
			conn := http.NewResponseController(w) // A test's recorder supports no deadlines.
			_, _ = conn.SetReadDeadline(time.Time{}), conn.SetWriteDeadline(time.Time{})
			by := fsm.Author{Kind: fsm.AuthorREST, Host: clientAddr(r).String()}
			a, err = do(context.WithoutCancel(r.Context()), request{r.Pattern, by, body, entry})
			_ = conn.SetWriteDeadline(time.Now().Add(readTimeout))
		}
		if err != nil {
			withStatus, _ := errors.AsType[statusError](err)
			a = answer{cmp.Or(withStatus.status, http.StatusServiceUnavailable), err.Error()}
		}
		entry.Log(s.cfg.Log, a.status < http.StatusBadRequest)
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
	w.Header().Set("X-Content-Type-Options", "nosniff") // The text may quote the request.
	w.WriteHeader(a.status)
	_, _ = io.WriteString(w, text)
}

// crossOrigin rejects cross-site requests, by which another web site could use the credential that a browser has
// stored.
var crossOrigin = http.NewCrossOriginProtection()

// mayBeJSON reports whether a body with this Content-Type is parsed as JSON. An empty type and the type of a
// URL-encoded form are accepted too, because 'curl -d' in Patroni's examples sends the latter.
func mayBeJSON(contentType string) bool {
	kind, _, err := mime.ParseMediaType(contentType)
	return contentType == "" ||
		err == nil && (kind == "application/json" || kind == "application/x-www-form-urlencoded")
}

// refuseMethod answers 405 with the methods that the path supports.
func (s *Server) refuseMethod(w http.ResponseWriter, r *http.Request) {
	allow := []string{"GET", "HEAD", "OPTIONS"}
	code := "read_only"
	why := ": the REST API of this node is read-only"
	hint := "use the command line (matriarch --help), or set api.writes in the node's configuration"
	if s.cfg.Access.Writes {
		code = "method_not_allowed"
		why = " for " + r.URL.Path
		hint = "see docs/reference/rest-api.md for the supported requests"
		for pattern := range s.writeHandlers() {
			if method, path, _ := strings.Cut(pattern, " "); path == r.URL.Path {
				allow = append(allow, method)
			}
		}
		slices.Sort(allow)
	}
	w.Header().Set("Allow", strings.Join(allow, ", "))
	writeError(w, http.StatusMethodNotAllowed, code, r.Method+" is not allowed"+why, hint)
}

// decodeBody decodes a JSON request body. It rejects unknown keys, so that a misspelled key cannot change the request's
// meaning. An empty body is treated as an empty object. If the body is an object, the error lists a keyError for each
// invalid key, and the valid keys are decoded.
func decodeBody(body []byte, into any) error {
	err := decodeStrictly(body, into)
	var object map[string]json.RawMessage
	if err == nil || json.Unmarshal(body, &object) != nil {
		return err
	}
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(object)) {
		one, _ := json.Marshal(map[string]json.RawMessage{key: object[key]})
		if err := decodeStrictly(one, into); err != nil {
			errs = append(errs, keyError{err})
		}
	}
	if len(errs) == 0 { // The map has only the last value of a repeated key.
		return err
	}
	return errlist.Join(errs...)
}

// keyError reports a key of a request body that is unknown or has a value of the wrong type.
type keyError struct{ error }

func (e keyError) Unwrap() error { return e.error }

// decodeStrictly decodes one JSON document, and returns only the first error.
func decodeStrictly(body []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(bytes.TrimSpace(body)))
	d.DisallowUnknownFields()
	d.UseNumber() // A float would print as 1.048576e+06, and cannot hold a WAL position.
	if err := d.Decode(into); err != nil && !errors.Is(err, io.EOF) {
		return explainJSONError(err)
	}
	if d.More() {
		return badRequestf("the request body contains more than one JSON document")
	}
	return nil
}

// explainJSONError turns an error of the JSON decoder into a 400 response that names no Go types.
func explainJSONError(err error) error {
	mismatch, isMismatch := errors.AsType[*json.UnmarshalTypeError](err)
	key, isUnknownKey := strings.CutPrefix(err.Error(), "json: unknown field ")
	switch {
	case isUnknownKey:
		return badRequestf("unknown key %s", key)
	case !isMismatch:
		return badRequestf("the request body is not valid JSON: %w", err)
	case mismatch.Field == "":
		return badRequestf("expected a JSON object, but found a JSON %s", mismatch.Value)
	}
	return badRequestf("key %q must be a JSON %s, not a JSON %s",
		mismatch.Field, jsonTypeName(mismatch.Type.Kind()), mismatch.Value)
}

// jsonTypeName returns the name of the JSON type from which a Go value of the given kind is decoded.
func jsonTypeName(kind reflect.Kind) string {
	switch kind {
	case reflect.String:
		return "string"
	case reflect.Bool:
		return "boolean"
	case reflect.Struct, reflect.Map:
		return "object"
	case reflect.Slice, reflect.Array:
		return "array"
	case reflect.Float32, reflect.Float64:
		return "number"
	}
	return "integer"
}

// decodeRequiredBody decodes a JSON request body. It rejects an empty body and unknown keys.
func decodeRequiredBody(body []byte, into any) error {
	if len(bytes.TrimSpace(body)) == 0 {
		return statusErrorf(http.StatusLengthRequired, "the request body must be a JSON document")
	}
	return decodeBody(body, into)
}

// newRunner returns an ops.Runner that acts on behalf of the request's client. If linearizable is true, the runner
// reads the state through the Raft log instead of from this node's possibly stale copy.
func (s *Server) newRunner(r request, linearizable bool) *ops.Runner {
	client := ops.Local{
		Node: s.cfg.Source, Log: s.cfg.Log, By: r.by, Authorize: s.authorizeCall, Linearizable: linearizable,
		Request: r.auditEntry,
	}
	return &ops.Runner{Client: client, By: r.by, Now: time.Now}
}

// authorizeCall allows only the RPCs that Patroni's requests need. In particular, a REST client cannot create a backup
// repository, and can restart, clone or reload only the node that received its request.
func (s *Server) authorizeCall(ctx context.Context, to fsm.Node, m *rpc.Method, _ any) error {
	switch m.Name {
	case admin.CheckPermission.Name, admin.Status.Name, admin.UnloggedTables.Name, admin.ValidateParameters.Name,
		admin.CheckRepository.Name, admin.CheckCommand.Name, admin.CheckDataDir.Name:
		return nil
	case admin.RestartStandby.Name, agent.Reinit.Name, admin.Reload.Name:
		if to.ID == rpc.Nearest.ID || to.ID == s.cfg.Source.Status(ctx).Node {
			return nil
		}
	}
	return fmt.Errorf("permission denied: the REST API may not call %s on node %s", m.Name, to.Name)
}

// withRefusalStatus attaches the given HTTP status to err if err means that the cluster refused a command. It returns
// any other error unchanged.
func withRefusalStatus(err error, status int) error {
	e, isAnswer := errors.AsType[*transport.Error](err)
	if ops.IsError[*ops.RefusedError](err) || isAnswer && e.Code == transport.CodeRefused {
		return statusError{status, err}
	}
	return err
}
