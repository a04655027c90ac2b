package daemon

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// These limits protect the agent, because the proxy process is exposed to unauthenticated clients.
const (
	maxMessageSize = 8 << 20 // Routes may contain 4 MB of revocation lists.
	maxHandlers    = 144
	writeTimeout   = 5 * time.Second
)

// message is one line of JSON on a link: a request, or the response to the request with the same ID.
type message struct {
	ID     uint64          `json:"id"`
	Method string          `json:"method,omitempty"` // empty in a response
	Body   json.RawMessage `json:"body,omitempty"`
	Error  string          `json:"error,omitempty"`
}

type handlers map[string]func(context.Context, json.RawMessage) (any, error)

// link is the connection between an agent and a proxy process. Both sides send requests.
type link struct {
	conn    net.Conn
	lastID  atomic.Uint64
	pending sync.Map // maps the ID of a request to the channel for its response
	closed  chan struct{}
}

var errLinkClosed = errors.New("the agent and the proxy process are not connected")

func newLink(conn net.Conn) *link { return &link{conn: conn, closed: make(chan struct{})} }

// serve handles incoming messages until the connection or ctx ends.
func (l *link) serve(ctx context.Context, all handlers) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer close(l.closed)
	context.AfterFunc(ctx, func() { _ = l.conn.Close() })
	lines, running := bufio.NewScanner(l.conn), make(chan struct{}, maxHandlers)
	lines.Buffer(nil, maxMessageSize)
	for lines.Scan() {
		var m message
		if json.Unmarshal(lines.Bytes(), &m) != nil {
			return
		}
		if m.Method != "" {
			running <- struct{}{}
			go func() { l.answer(ctx, all, m); <-running }()
		} else if response, isAwaited := l.pending.LoadAndDelete(m.ID); isAwaited {
			response.(chan message) <- m
		}
	}
}

func (l *link) answer(ctx context.Context, all handlers, request message) {
	var body any
	response, err := message{ID: request.ID}, fmt.Errorf("unknown method %q", request.Method)
	if handle := all[request.Method]; handle != nil {
		body, err = handle(ctx, request.Body)
	}
	if err != nil {
		response.Error = err.Error()
	}
	l.write(response, body)
}

// write sends a message, or else closes the link.
func (l *link) write(m message, body any) {
	m.Body, _ = json.Marshal(body)
	const maxEnvelopeSize = 1 << 10
	if m.Method == "" && len(m.Body) > maxMessageSize-maxEnvelopeSize { // The peer would close the link.
		m.Body, m.Error = nil, fmt.Sprintf("the answer exceeds %d MB", maxMessageSize>>20)
	}
	_ = l.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	if json.NewEncoder(l.conn).Encode(m) != nil { // Encode writes once, so concurrent messages do not mix.
		_ = l.conn.Close()
	}
}

// method is the name of a request, with the types of its body and its response.
type method[Request, Response any] string

type none = struct{}

func (m method[Request, Response]) handle(all handlers, f func(context.Context, Request) (Response, error)) {
	all[string(m)] = func(ctx context.Context, body json.RawMessage) (any, error) {
		var request Request
		if err := json.Unmarshal(body, &request); err != nil {
			return nil, err
		}
		return f(ctx, request)
	}
}

// call sends a request, and waits for its response. The link may be nil.
func (m method[Request, Response]) call(ctx context.Context, l *link, request Request) (result Response, err error) {
	if l == nil {
		return result, errLinkClosed
	}
	id, responses := l.lastID.Add(1), make(chan message, 1)
	l.pending.Store(id, responses)
	defer l.pending.Delete(id)
	l.write(message{ID: id, Method: string(m)}, request)
	select {
	case <-ctx.Done():
		return result, ctx.Err()
	case <-l.closed:
		return result, errLinkClosed
	case response := <-responses:
		if response.Error != "" {
			return result, errors.New(response.Error)
		}
		err = json.Unmarshal(response.Body, &result)
		return result, err
	}
}
