// Package rpc declares the calls of the peer port. A call is one typed value that holds its name, its timeout and its
// permission rules. Callers and handlers both use that value, so the compiler checks that they agree.
//
// Each feature declares its own calls, in a file calls.go. Package authz enforces the rules, and refuses a call that
// was not declared.
package rpc

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/transport"
)

// None is the request or answer type of an RPC that sends or returns no data.
type None = struct{}

// NoTimeout is the Timeout of a call whose work grows with the data. The caller can still cancel it.
const NoTimeout = transport.MaxCallTimeout

// Call describes an RPC with a request of type Req and an answer of type Resp: its name, timeout and permission rules.
// Create it with Declare.
type Call[Req, Resp any] struct {
	Name string
	// Timeout bounds the call. If it is zero, the deadline of the caller's context applies, or else 10 seconds.
	Timeout time.Duration
	// ToArbiter allows sending the call to an arbiter. Set it only if the request carries no secret and a false answer
	// does no harm. Any other call is sent only to a server that has the certificate of a database node.
	ToArbiter bool

	// Purpose, Allowed, Audit and AuditNamesNode form the permission Rule for every request that no exception covers.
	Purpose        string
	Allowed        Caller
	Audit          fsm.AuditKind
	AuditNamesNode bool
	// Exceptions are rules for particular requests. The first exception that covers a request applies.
	Exceptions []Exception[Req]

	// Command returns the state machine command in a request. The caller needs the permission for that command too.
	Command func(Req) (fsm.Command, error)
	// ProceedIfAuditFails lets a call from the node's own REST API or web page proceed if it cannot be recorded in the
	// history, which needs a Raft leader. Set it only if the call cannot change the cluster's state.
	ProceedIfAuditFails bool
	// ViewersAskLeader sends a viewer's call to the Raft leader, whichever node it names. It is for a call that queries
	// all primaries, which viewers could otherwise overload through many nodes at once.
	ViewersAskLeader bool
	// SkipAudit keeps the call out of the history. It is for a call that checks its command without submitting it.
	SkipAudit bool
	// IsChange adds every request to the audit trail in the log. A call with an Audit kind does not need it.
	IsChange bool
	// HasFailed reports whether an answer describes a failure, which the audit trail then records like an error.
	HasFailed func(Resp) bool
	// SetAuthor writes the authenticated user's name into a request, replacing any author that the client has sent. It
	// is required for every request type that has an author.
	SetAuthor func(user string, req Req) (Req, error)
	// Redact removes sensitive data from the answer, unless the caller is an admin or a database node.
	Redact func(Resp) Resp

	// WrapError words the error of a call to the named node for the command line. It may be nil.
	WrapError func(node string, err error) error
	// NoAnswerHint explains to an operator how to find out whether a call that got no answer was carried out.
	NoAnswerHint string

	method *Method
}

// NameNode is a value for Call.WrapError that puts the node's name before the error.
func NameNode(node string, err error) error { return fmt.Errorf("%s: %w", node, err) }

// SayFailed returns a value for Call.WrapError that says "could not", the action, and the node's name.
func SayFailed(action string) func(node string, err error) error {
	return func(node string, err error) error {
		if transport.IsUnreachable(err) {
			return message.Errorf("could not %s %s: %w;\nHINT: check that matriarch is running on that node",
				action, node, err)
		}
		return fmt.Errorf("could not %s %s: %w", action, node, err)
	}
}

// Exception is a permission rule for some requests of an RPC. If the function If returns true for a request, the
// callers in Allowed replace those of the RPC's general rule.
type Exception[Req any] struct {
	Purpose string
	Allowed Caller
	If      func(Request, Req) bool
}

// Method describes a declared RPC without its request and answer types, for code that treats all RPCs alike. Its
// functions take and return JSON.
type Method struct {
	Name                           string
	ToArbiter, SkipAudit, IsChange bool
	ProceedIfAuditFails            bool
	ViewersAskLeader               bool
	WrapError                      func(node string, err error) error
	NoAnswerHint                   string
	Rules                          []Rule // in the order in which they apply

	// Each function is nil if the Call's function of the same name is nil.
	Command   func(request json.RawMessage) (fsm.Command, error)
	SetAuthor func(user string, request json.RawMessage) (json.RawMessage, error)
	Redact    func(answer json.RawMessage) (json.RawMessage, error)

	// Decode returns the request as its handler sees it, without unknown fields.
	Decode func(request json.RawMessage) (any, error)
	// HasFailed takes the answer as JSON or as the handler's value. It is never nil.
	HasFailed func(answer any) bool
}

// methods lists all declared RPCs. It is written only during package initialization, and so needs no lock.
var methods []*Method

// Declare registers an RPC and its permission rules, and returns the value with which to send and handle it. Use it
// only to initialize a package-level variable. It panics if the name is taken.
func Declare[Req, Resp any](c Call[Req, Resp]) *Call[Req, Resp] {
	if Lookup(c.Name) != nil {
		panic("rpc: call " + c.Name + " is declared twice")
	}
	m := &Method{
		Name: c.Name, ToArbiter: c.ToArbiter, SkipAudit: c.SkipAudit,
		WrapError: c.WrapError, NoAnswerHint: c.NoAnswerHint, ProceedIfAuditFails: c.ProceedIfAuditFails,
		ViewersAskLeader: c.ViewersAskLeader, IsChange: c.IsChange,
	}
	m.Decode = func(body json.RawMessage) (any, error) {
		req := new(Req)
		return req, json.Unmarshal(body, req)
	}
	m.HasFailed = func(answer any) bool {
		resp, isDecoded := answer.(Resp)
		if body, isJSON := answer.(json.RawMessage); isJSON {
			isDecoded = json.Unmarshal(body, &resp) == nil
		}
		return c.HasFailed != nil && (!isDecoded || c.HasFailed(resp))
	}
	for _, e := range c.Exceptions {
		covers := func(r Request, content any) bool {
			var req Req
			return json.Unmarshal(content.(json.RawMessage), &req) == nil && e.If(r, req)
		}
		m.Rules = append(m.Rules, Rule{Name: c.Name, Purpose: e.Purpose, Allowed: e.Allowed, Covers: covers})
	}
	m.Rules = append(m.Rules, Rule{
		Name: c.Name, Purpose: c.Purpose, Allowed: c.Allowed, Audit: c.Audit, AuditNamesNode: c.AuditNamesNode,
	})
	if c.Command != nil {
		m.Command = func(body json.RawMessage) (fsm.Command, error) {
			var req Req
			if err := json.Unmarshal(body, &req); err != nil {
				return nil, err
			}
			return c.Command(req)
		}
	}
	if c.SetAuthor != nil {
		m.SetAuthor = func(user string, body json.RawMessage) (json.RawMessage, error) {
			return Rewrite(body, func(req Req) (Req, error) { return c.SetAuthor(user, req) })
		}
	}
	if c.Redact != nil {
		m.Redact = func(body json.RawMessage) (json.RawMessage, error) {
			return Rewrite(body, func(resp Resp) (Resp, error) { return c.Redact(resp), nil })
		}
	}
	c.method, methods = m, append(methods, m)
	return &c
}

// Rewrite decodes a JSON value, changes it, and encodes the result.
func Rewrite[T any](body json.RawMessage, change func(T) (T, error)) (json.RawMessage, error) {
	var v T
	if err := json.Unmarshal(body, &v); err != nil {
		return nil, &transport.Error{Code: transport.CodeBadRequest, Message: "could not decode JSON: " + err.Error()}
	}
	v, err := change(v)
	if err != nil {
		return nil, err
	}
	return json.Marshal(v)
}

// Methods returns all declared calls.
func Methods() []*Method { return slices.Clone(methods) }

// Lookup returns the declared call with the given name, or nil.
func Lookup(name string) *Method {
	if i := slices.IndexFunc(methods, func(m *Method) bool { return m.Name == name }); i >= 0 {
		return methods[i]
	}
	return nil
}

// AllowsAdmin reports whether a user with the admin role may make this RPC. An admin has the rights of every other
// role, so false means that the RPC is only for nodes. If the result is true, operators may see the RPC's errors, which
// are worded for them.
func (m *Method) AllowsAdmin() bool {
	return slices.ContainsFunc(m.Rules, func(r Rule) bool { return r.Allowed&Admin != 0 })
}

// Send sends the RPC to the destination node through s, and returns the answer.
func (c *Call[Req, Resp]) Send(ctx context.Context, s Sender, destination fsm.Node, req Req) (resp Resp, err error) {
	if c.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.Timeout)
		defer cancel()
	}
	err = s.Send(ctx, destination, c.method, req, &resp)
	return resp, err
}
