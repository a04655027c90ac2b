package transport

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"matriarch/internal/util/limit"
)

const (
	// MaxRequest is the longest RPC request, in bytes of JSON.
	MaxRequest = 1 << 20
	// MaxAnswer is the longest RPC answer, in bytes of JSON.
	MaxAnswer = 16 << 20

	defaultCallTimeout = 10 * time.Second
	// MaxCallTimeout is the longest timeout that a client may request for a call. A call also ends with its connection.
	MaxCallTimeout = 365 * 24 * time.Hour
	// timeoutHeader is the HTTP header with the caller's remaining time in milliseconds. It carries a duration and not
	// a deadline, because the nodes' clocks may differ.
	timeoutHeader = "Matriarch-Timeout-Ms"
)

// RPCServer answers RPCs from other nodes or from users. The protocol is JSON over HTTP/1.1, on authenticated
// connections of the peer port.
type RPCServer struct {
	log    *slog.Logger
	guard  GuardFunc
	calls  []string
	routes *http.ServeMux
	http   *http.Server
}

// Calls returns the names of the registered calls.
func (s *RPCServer) Calls() []string { return s.calls }

// GuardFunc checks the permission for a call. It returns either the results of handle, or an error for the caller.
type GuardFunc func(from Peer, call string, body []byte, handle func() (any, error)) (any, error)

// Guard wraps the handler of every call. Call Guard before Serve. Without a guard, every node may make every call.
func (s *RPCServer) Guard(guard GuardFunc) { s.guard = guard }

// NewRPCServer returns a server that has no registered calls yet. If log is nil, nothing is logged.
func NewRPCServer(log *slog.Logger) *RPCServer {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	s := &RPCServer{log: log, routes: http.NewServeMux()}
	s.guard = func(_ Peer, _ string, _ []byte, handle func() (any, error)) (any, error) { return handle() }
	s.routes.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		name := strings.TrimPrefix(r.URL.Path, "/rpc/")
		e := endpoint{name: "unknown", log: log, limit: MaxRequest}
		e.call = func(context.Context, net.Conn, []byte) (any, error) {
			return nil, &Error{
				Code: CodeNotFound, Message: fmt.Sprintf("this node does not support the RPC %q", name),
				Hint: "upgrade the node to the caller's version of matriarch",
			}
		}
		e.ServeHTTP(w, r)
	})
	s.http = newHTTPServer(s.routes, log)
	return s
}

// Register adds a call, whose name consists of letters, digits, dots and dashes. It panics if the name is taken. fn
// must be safe for concurrent use. Its context ends at the caller's deadline, or when the connection closes.
func Register[Req, Resp any](
	s *RPCServer, name string, fn func(ctx context.Context, from Peer, req Req) (Resp, error),
) {
	e, failures := &endpoint{name: name, log: s.log, limit: MaxRequest}, &limit.LogRate{}
	// A proxy repeats a failing call for each waiting client. Every caller gets the error itself.
	e.mayLogFailure = func() bool { return failures.Allow(name) }
	e.call = func(ctx context.Context, c net.Conn, body []byte) (any, error) {
		from, ok := PeerOf(c)
		if !ok {
			return nil, &Error{Code: CodeRefused, Message: "this RPC requires a node certificate"}
		}
		from.Address = c.RemoteAddr().String()
		return s.guard(from, name, body, func() (any, error) {
			req, err := decodeRequest[Req](body)
			if err != nil {
				return nil, err
			}
			return fn(ctx, from, req)
		})
	}
	s.calls = append(s.calls, name)
	s.routes.HandleFunc("POST /rpc/"+name, e.serveWithCallerTimeout)
}

// serveWithCallerTimeout serves a request within the timeout that the caller sent.
func (e *endpoint) serveWithCallerTimeout(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout(r.Header.Get(timeoutHeader)))
	defer cancel()
	e.ServeHTTP(w, r.WithContext(ctx))
}

func callTimeout(header string) time.Duration {
	ms, err := strconv.ParseInt(header, 10, 64)
	if err != nil || ms <= 0 {
		return defaultCallTimeout
	}
	return time.Duration(min(ms, MaxCallTimeout.Milliseconds())) * time.Millisecond
}

// Serve answers calls on l, which is normally Mux.Listener(KindRPC). It returns nil when the server or the listener is
// closed.
func (s *RPCServer) Serve(l net.Listener) error { return serve("RPC", s.http, l) }

// Drain accepts no further calls, and waits until the running ones are answered or ctx ends.
func (s *RPCServer) Drain(ctx context.Context) { _ = s.http.Shutdown(ctx) }

// Close ends the server and its connections at once.
func (s *RPCServer) Close() error { return s.http.Close() }

// Client sends RPCs to other nodes. It keeps connections for reuse, in one pool for each pair of address and node ID.
// It is safe for concurrent use.
type Client struct {
	anyNode       *http.Transport
	databaseNodes *http.Transport // holds no connection to an arbiter
}

// NewClient returns an RPC client that opens its connections with the dialer d.
func NewClient(d *Dialer) *Client {
	return newClient(func(ctx context.Context, addr, node string) (net.Conn, error) {
		return d.Dial(ctx, KindRPC, addr, node)
	})
}

type dialFunc func(ctx context.Context, addr, node string) (net.Conn, error)

func newClient(dial dialFunc) *Client {
	dialDatabaseNode := func(ctx context.Context, addr, node string) (net.Conn, error) {
		c, err := dial(ctx, addr, node)
		if peer, _ := PeerOf(c); err == nil && peer.IsArbiter {
			c.Close()
			return nil, ErrArbiter
		}
		return c, err
	}
	return &Client{anyNode: newPool(dial), databaseNodes: newPool(dialDatabaseNode)}
}

func newPool(dial dialFunc) *http.Transport {
	return &http.Transport{
		DialContext: func(ctx context.Context, _, key string) (net.Conn, error) {
			addr, node, err := parsePoolKey(key)
			if err != nil {
				return nil, err
			}
			return dial(ctx, addr, node)
		},
		MaxIdleConnsPerHost: 4,
		IdleConnTimeout:     clientIdle,
		DisableCompression:  true,
	}
}

// Call sends req to the named call at addr, and decodes the answer into resp unless resp is nil. If expectNodeID is not
// empty, any other node is refused with ErrOtherNode. The timeout is 10 s if ctx has no deadline.
//
// A handler's error is returned as a wrapped *Error. After any other error, the call may or may not have been executed.
func (c *Client) Call(ctx context.Context, addr, expectNodeID, name string, req, resp any) error {
	return wrapCallError(name, addr, send(ctx, c.anyNode, addr, expectNodeID, name, req, resp))
}

// CallDatabaseNode sends an RPC like Call, but never to an arbiter (a node that only votes). Use it if an arbiter must
// not see the request or must not be trusted with the answer. If the server shows an arbiter's certificate, it sends
// nothing and returns ErrArbiter.
func (c *Client) CallDatabaseNode(ctx context.Context, addr, expectNodeID, name string, req, resp any) error {
	return wrapCallError(name, addr, send(ctx, c.databaseNodes, addr, expectNodeID, name, req, resp))
}

func wrapCallError(name, addr string, err error) error {
	if err == nil || errors.Is(err, ErrArbiter) {
		return err
	}
	return fmt.Errorf("request %s to %s failed: %w", name, addr, err)
}

func send(ctx context.Context, pool *http.Transport, addr, node, name string, req, resp any) error {
	body, err := json.Marshal(req)
	if err != nil {
		return fmt.Errorf("could not encode request: %w", err)
	}
	if len(body) > MaxRequest {
		return &Error{
			Code:    CodeTooLarge,
			Message: fmt.Sprintf("request is too large: %d bytes, the maximum is %d", len(body), MaxRequest),
		}
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultCallTimeout)
		defer cancel()
	}
	u := url.URL{Scheme: "http", Host: poolKey(addr, node), Path: "/rpc/" + name} // The dialer adds TLS.
	hr, err := http.NewRequestWithContext(ctx, http.MethodPost, u.String(), bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("could not create request: %w", err)
	}
	hr.Host = addr
	hr.Header.Set("Content-Type", "application/json")
	hr.Header.Set(nodeHeader, node)
	deadline, _ := ctx.Deadline()
	hr.Header.Set(timeoutHeader, strconv.FormatInt(max(1, time.Until(deadline).Milliseconds()), 10))
	res, err := pool.RoundTrip(hr)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	return readReply(res, MaxAnswer, resp)
}

// Close closes idle connections; running calls end by their own deadlines.
func (c *Client) Close() {
	c.anyNode.CloseIdleConnections()
	c.databaseNodes.CloseIdleConnections()
}

// poolKey encodes an address and a node ID as a fake host:port. http.Transport keeps one connection pool for each
// host:port, so a connection is reused only for the same node.
func poolKey(addr, node string) string {
	return hex.EncodeToString([]byte(node+" "+addr)) + ":1"
}

func parsePoolKey(key string) (addr, node string, err error) {
	b, err := hex.DecodeString(strings.TrimSuffix(key, ":1"))
	node, addr, ok := strings.Cut(string(b), " ")
	if err != nil || !ok {
		return "", "", errors.New("internal error: invalid connection pool key")
	}
	return addr, node, nil
}
