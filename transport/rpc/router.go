package rpc

import (
	"context"
	"errors"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/transport"
)

// Sender delivers RPCs to nodes. The argument req must have the RPC's request type, and resp must point to a value of
// its answer type. Use it through Call.Send, which enforces these types.
type Sender interface {
	Send(ctx context.Context, to fsm.Node, m *Method, req, resp any) error
}

// Nearest is a placeholder destination for an RPC that any node can answer. Inside a node, it means that node itself.
// On the command line, it means the first node that answers.
var Nearest = fsm.Node{ID: "(nearest)"}

// Client is a Sender that sends each RPC over the network, to the destination's peer address.
type Client struct{ *transport.Client }

// Send implements Sender. It returns transport.ErrArbiter if the destination is an arbiter and the RPC is not allowed
// to go to arbiters.
func (c Client) Send(ctx context.Context, to fsm.Node, m *Method, req, resp any) error {
	send := c.CallDatabaseNode
	if m.ToArbiter {
		send = c.Call
	}
	err := send(ctx, to.Peer, string(to.ID), m.Name, req, resp)
	if answer, ok := errors.AsType[*transport.Error](err); ok && m.AllowsAdmin() {
		return answer // An operator needs neither the call's name nor the address.
	}
	return err
}

// Router holds the RPC handlers of one node, and sends that node's outgoing RPCs. Register all handlers before the
// server runs.
type Router struct {
	self   fsm.NodeID
	server *transport.RPCServer
	client Client
	local  map[string]func(ctx context.Context, req, resp any) error
}

// NewRouter returns a Router that registers its handlers with server and reaches other nodes through client.
func NewRouter(self fsm.NodeID, server *transport.RPCServer, client *transport.Client) *Router {
	return &Router{self, server, Client{client}, map[string]func(context.Context, any, any) error{}}
}

// Send implements Sender. A call to the node itself runs the handler directly, without the network and without a
// permission check.
func (r *Router) Send(ctx context.Context, to fsm.Node, m *Method, req, resp any) error {
	if to.ID != r.self && to.ID != Nearest.ID {
		return r.client.Send(ctx, to, m, req, resp)
	}
	if handle, ok := r.local[m.Name]; ok {
		return handle(ctx, req, resp)
	}
	return transport.ErrArbiter // Only an arbiter has calls without a handler.
}

// RefuseUnhandled registers a handler that returns an error for each RPC that users may call and that has no handler
// yet. An arbiter, which implements few RPCs, calls it so that the user learns to contact a database node.
func (r *Router) RefuseUnhandled() {
	for _, m := range methods {
		if r.local[m.Name] == nil && m.AllowsAdmin() {
			transport.Register(r.server, m.Name, func(context.Context, transport.Peer, any) (None, error) {
				return None{}, Refusef("%v", transport.ErrArbiter)
			})
		}
	}
}

// Handle registers the handler of the call. The handler must be safe for concurrent use.
func (c *Call[Req, Resp]) Handle(r *Router, handle func(context.Context, Req) (Resp, error)) {
	c.HandleFrom(r, func(ctx context.Context, _ transport.Peer, req Req) (Resp, error) { return handle(ctx, req) })
}

// HandleFrom registers the handler of the call, which also receives the identity of the calling node. The handler must
// be safe for concurrent use.
func (c *Call[Req, Resp]) HandleFrom(r *Router, handle func(context.Context, transport.Peer, Req) (Resp, error)) {
	// The failure of an operator's call is a refusal, unless a command may have reached the Raft log or time ran out.
	failuresAreRefusals := c.method.AllowsAdmin() && c.Command == nil
	serve := func(ctx context.Context, from transport.Peer, req Req) (Resp, error) {
		resp, err := handle(ctx, from, req)
		_, hasCode := errors.AsType[*transport.Error](err)
		if err != nil && !hasCode && failuresAreRefusals && ctx.Err() == nil {
			err = Refusef("%v", err)
		}
		return resp, err
	}
	transport.Register(r.server, c.Name, serve)
	r.local[c.Name] = func(ctx context.Context, req, resp any) (err error) {
		*resp.(*Resp), err = serve(ctx, transport.Peer{NodeID: string(r.self)}, req.(Req))
		return err
	}
}

// NoRequest turns a function that takes no request into an RPC handler whose request type is None.
func NoRequest[Resp any](f func(context.Context) (Resp, error)) func(context.Context, None) (Resp, error) {
	return func(ctx context.Context, _ None) (Resp, error) { return f(ctx) }
}

// NoAnswer turns a function that returns only an error into an RPC handler whose answer type is None.
func NoAnswer[Req any](f func(context.Context, Req) error) func(context.Context, Req) (None, error) {
	return func(ctx context.Context, req Req) (None, error) { return None{}, f(ctx, req) }
}

// Refusef returns an RPC error with the code transport.CodeRefused and the formatted message.
func Refusef(format string, args ...any) error {
	text := message.Format(format, args...)
	return &transport.Error{Code: transport.CodeRefused, Message: text.Line, Parts: text.Parts}
}

// RefuseWithHint returns an RPC error with the code transport.CodeRefused, a message, and a hint about what the
// operator should do next.
func RefuseWithHint(message, hint string) error {
	return &transport.Error{Code: transport.CodeRefused, Message: message, Hint: hint}
}
