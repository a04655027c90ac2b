package transport

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"runtime/debug"
	"time"

	"matriarch/internal/util/message"
)

// These are the values of Error.Code that this package uses. Handlers may use other codes.
const (
	CodeInternal   = "internal"
	CodeBadRequest = "bad_request"
	CodeNotFound   = "not_found"
	CodeNotLeader  = "not_leader"
	CodeNoPrimary  = "no_primary" // a join was refused because it needs a primary, and may be repeated
	CodeTimeout    = "timeout"
	CodeTooLarge   = "too_large"
	CodeRefused    = "refused"
	CodeNoAccess   = "no_access" // the caller's access was revoked, so a retry is pointless
)

const seeLogHint = "see the log of Matriarch on the node that handled the request"

// Error is an error that an RPC server sends to the caller. If a handler's error wraps an *Error, the caller receives
// that *Error unchanged. Other errors arrive with CodeTimeout or CodeInternal.
type Error struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Detail  string `json:"detail,omitempty"` // secondary facts, such as the request that was refused
	Hint    string `json:"hint,omitempty"`   // what the operator can do
	Leader  string `json:"leader,omitempty"` // with CodeNotLeader: host:port of the leader's peer port

	// Parts has the details and hints within Message. A caller that ignores it shows them in one line.
	Parts []message.Parts `json:"parts,omitempty"`
}

// Error returns the message, the detail and the hint in one line.
func (e *Error) Error() string {
	text := e.Message
	if e.Detail != "" {
		text += " (" + e.Detail + ")"
	}
	if e.Hint != "" {
		text += ": " + e.Hint
	}
	return text
}

// MessageParts returns the details and hints of the error, for a terminal.
func (e *Error) MessageParts() []message.Parts {
	own := message.Parts{Line: e.Error(), Primary: e.Message, Detail: e.Detail, Hint: e.Hint}
	return append([]message.Parts{own}, e.Parts...)
}

// wireError converts err to the form in which the caller receives it.
func wireError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return &Error{Code: CodeTimeout, Message: err.Error(), Parts: message.PartsOf(err)}
	}
	return &Error{Code: CodeInternal, Message: err.Error(), Parts: message.PartsOf(err)}
}

// statusByCode has the HTTP status for each error code whose status is not 409 Conflict.
var statusByCode = map[string]int{
	CodeBadRequest: http.StatusBadRequest,
	CodeNotFound:   http.StatusNotFound,
	CodeTooLarge:   http.StatusRequestEntityTooLarge,
	CodeInternal:   http.StatusInternalServerError,
	CodeTimeout:    http.StatusGatewayTimeout,
}

func (e *Error) status() int { return cmp.Or(statusByCode[e.Code], http.StatusConflict) }

const (
	headerTimeout = 5 * time.Second
	bodyTimeout   = 10 * time.Second // to read a body, or to write an answer
	serverIdle    = 2 * time.Minute
	clientIdle    = time.Minute // below serverIdle, so that the client closes first
)

func newHTTPServer(h http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{
		Handler:           h,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       bodyTimeout, // also bounds a body that no handler reads
		IdleTimeout:       serverIdle,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, c)
		},
	}
}

type connKey struct{}

// connOf returns the connection on which a request arrived.
func connOf(ctx context.Context) net.Conn {
	c, _ := ctx.Value(connKey{}).(net.Conn)
	return c
}

// serve runs the HTTP server s on l. It returns nil when the server or the listener is closed.
func serve(name string, s *http.Server, l net.Listener) error {
	err := s.Serve(l)
	if errors.Is(err, http.ErrServerClosed) || errors.Is(err, net.ErrClosed) {
		return nil
	}
	return fmt.Errorf("could not serve %s: %w", name, err)
}

// endpoint is the HTTP handler of one RPC, whose request and response are JSON.
type endpoint struct {
	name               string
	log                *slog.Logger
	limit              int64 // the maximum size of a request, in bytes
	call               func(ctx context.Context, c net.Conn, body []byte) (any, error)
	hideInternalErrors bool // internal errors stay in the log: the client has not authenticated

	// mayLogFailure limits how often a failure is logged. If it is nil, every failure is logged.
	mayLogFailure func() bool
}

func (e *endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	rc := http.NewResponseController(w)
	// net/http clears this deadline once it has read the body, so a handler may take longer. The call fails only on a
	// dead connection.
	_ = rc.SetReadDeadline(time.Now().Add(bodyTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, e.limit))
	var out any
	switch _, tooLarge := errors.AsType[*http.MaxBytesError](err); {
	case err == nil:
		out, err = e.run(r.Context(), body)
	case tooLarge:
		err = &Error{Code: CodeTooLarge, Message: fmt.Sprintf("request is larger than %d bytes", e.limit)}
	default:
		err = &Error{Code: CodeBadRequest, Message: "could not read request: " + err.Error()}
	}
	status, reply := http.StatusOK, out
	if err != nil {
		we := wireError(err)
		if we.Code == CodeInternal {
			if e.mayLogFailure == nil || e.mayLogFailure() {
				e.log.Warn("request failed", "request", e.name, "error", err)
			}
			if e.hideInternalErrors {
				we = &Error{Code: CodeInternal, Message: "internal error", Hint: seeLogHint}
			}
		}
		status, reply = we.status(), we
	}
	buf, err := json.Marshal(reply)
	if err != nil {
		e.log.Error("could not encode the response", "request", e.name, "error", err)
		status, buf = http.StatusInternalServerError, []byte(`{"code":"internal","message":"answer cannot be encoded"}`)
	}
	_ = rc.SetWriteDeadline(time.Now().Add(bodyTimeout))
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(buf) // A failed write needs no report: the client is gone.
}

// run calls the handler and turns a panic into an error.
func (e *endpoint) run(ctx context.Context, body []byte) (out any, err error) {
	defer func() {
		if p := recover(); p != nil {
			e.log.Error("request handler panicked",
				"request", e.name, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
			err = &Error{Code: CodeInternal, Message: "request " + e.name + " failed unexpectedly", Hint: seeLogHint}
		}
	}()
	return e.call(ctx, connOf(ctx), body)
}

func decodeRequest[T any](body []byte) (req T, err error) {
	if err := json.Unmarshal(body, &req); err != nil {
		return req, &Error{
			Code: CodeBadRequest, Message: "could not decode request: " + err.Error(),
			Hint: "check that both nodes run compatible versions of matriarch",
		}
	}
	return req, nil
}

// readReply decodes a JSON response of at most maxBytes into out, or discards it if out is nil. If the server sent an
// *Error, readReply returns that error.
func readReply(res *http.Response, maxBytes int64, out any) error {
	body, err := io.ReadAll(io.LimitReader(res.Body, maxBytes+1))
	switch {
	case err != nil:
		return fmt.Errorf("could not read response: %w", err)
	case int64(len(body)) > maxBytes:
		return fmt.Errorf("response is larger than %d bytes", maxBytes)
	case res.StatusCode != http.StatusOK:
		e := &Error{}
		if json.Unmarshal(body, e) != nil || e.Code == "" {
			return fmt.Errorf("unexpected response status %s", res.Status)
		}
		return e
	case out == nil:
		return nil
	}
	if err := json.Unmarshal(body, out); err != nil {
		return fmt.Errorf("could not decode response: %w", err)
	}
	return nil
}
