package authz

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/transport"
)

// Caller is a kind of client, or a set of kinds that are combined with |.
type Caller uint8

// The kinds of clients. The first three are users. The others have a node certificate.
const (
	Viewer Caller = 1 << iota
	Operator
	Admin
	DatabaseNode
	Arbiter      // an arbiter that calls another node
	LocalArbiter // an arbiter that calls itself, as the command line on its host does
	RemovedNode
)

// The sets of callers that the table uses. A database node has the rights of an admin, and an arbiter those of a
// viewer.
const (
	arbiters      = Arbiter | LocalArbiter
	members       = DatabaseNode | arbiters
	adminLevel    = Admin | DatabaseNode
	operatorLevel = Operator | adminLevel
	viewerLevel   = Viewer | arbiters | operatorLevel
)

// CallerWithRole returns the kind of a user who has the role. An unknown role gives the empty set, which may do
// nothing.
func CallerWithRole(r fsm.Role) Caller {
	return map[fsm.Role]Caller{fsm.Viewer: Viewer, fsm.Operator: Operator, fsm.Admin: Admin}[r]
}

// Request holds the circumstances of a call or a proposal.
type Request struct {
	Caller Caller     // exactly one kind
	From   fsm.NodeID // the calling node; empty for a user
	To     fsm.NodeID // the node that carries the request out
	State  *fsm.State
}

// Rule is one row of the permission table. Of the rules with the same name, the first that covers a request applies.
type Rule struct {
	Name    string // of a call, or the kind of a command
	Purpose string // describes the requests that the rule covers, for the manual and for error messages
	Allowed Caller

	// Audit is the text with which a user's request is recorded in the history. It is empty if the request changes
	// nothing, or if the state machine records it.
	Audit string
	// AuditNamesNode is true if the history entry names the node that was called.
	AuditNamesNode bool

	// covers receives the JSON body of a call, or an fsm.Command. A nil function covers every request.
	covers func(r Request, content any) bool
}

// CallRules returns the rules for calls, in the order in which they apply.
func CallRules() []Rule { return slices.Clone(callRules) }

// CommandRules returns the rules for commands, in the order in which they apply.
func CommandRules() []Rule { return slices.Clone(commandRules) }

// CheckCall returns the rule that allows a call. If the call carries a command, both the call and the command must be
// allowed, and the command's rule is returned. Every error is a *transport.Error.
func CheckCall(r Request, call string, body json.RawMessage) (Rule, error) {
	rule, err := check(callRules, r, call, body)
	if err != nil {
		return Rule{}, err
	}
	command, err := decodeCommand(call, body)
	if err != nil || command == nil {
		return rule, err
	}
	rule, err = CheckCommand(r, command)
	if call == admin.CallCheckPermission {
		rule.Audit = ""
	}
	return rule, err
}

// CheckCommand returns the rule that allows the caller to have a command proposed. Every error is a *transport.Error.
func CheckCommand(r Request, c fsm.Command) (Rule, error) {
	rule, err := check(commandRules, r, c.Kind(), c)
	switch c := c.(type) {
	case fsm.NodePut:
		rule.Audit += " " + nodeName(r.State, c.Node.ID)
	case fsm.NodeRemove:
		rule.Audit += " " + nodeName(r.State, c.Node)
	}
	return rule, err
}

// decodeCommand returns the command in the body of a call, or nil if the call carries none.
func decodeCommand(call string, body json.RawMessage) (c fsm.Command, err error) {
	switch call {
	case admin.CallAdmin, admin.CallCheckPermission:
		var env fsm.Envelope
		if err = json.Unmarshal(body, &env); err == nil {
			return decodeUserCommand(env)
		}
	case consensus.CallPropose:
		var request consensus.ProposeRequest
		if err = json.Unmarshal(body, &request); err == nil {
			c, err = fsm.Decode(request.Data)
		}
	}
	if err != nil {
		return nil, &transport.Error{Code: transport.CodeBadRequest, Message: "decode request: " + err.Error()}
	}
	return c, nil
}

func check(table []Rule, r Request, name string, content any) (Rule, error) {
	var allowedByAny Caller
	for _, rule := range table {
		if rule.Name == name {
			allowedByAny |= rule.Allowed
		}
	}
	// Some rules compare the request with values that a viewer cannot see. A caller to whom no rule of this name
	// applies is refused without that comparison, so that the error cannot confirm a guess.
	if allowedByAny&r.Caller == 0 {
		return Rule{}, deny(r.Caller, allowedByAny, fmt.Sprintf("request %.64q", name))
	}
	for _, rule := range table {
		switch {
		case rule.Name != name || rule.covers != nil && !rule.covers(r, content):
		case rule.Allowed&r.Caller == 0:
			return Rule{}, deny(r.Caller, rule.Allowed, rule.Purpose+listPrivileged(r, content))
		default:
			return rule, nil
		}
	}
	return Rule{}, deny(r.Caller, 0, fmt.Sprintf("this form of %q", name))
}

// listPrivileged names the parameters for which a change requires the admin role, as a suffix for an error message.
func listPrivileged(r Request, content any) string {
	if c, ok := content.(fsm.ParametersPut); ok {
		if names := privilegedChanges(r.State.Cluster.Tuning.Scopes[c.Scope], c.Parameters); len(names) > 0 {
			return ": " + strings.Join(names, ", ")
		}
	}
	return ""
}

func deny(caller, allowed Caller, detail string) error {
	e := &transport.Error{Code: transport.CodeRefused}
	switch {
	case caller == RemovedNode:
		e.Message = "this node was removed from the cluster permanently"
		return e
	case caller&arbiters != 0 && allowed&DatabaseNode != 0:
		e.Message, e.Hint = "an arbiter may not make this request", "run the command on a host with a database"
	case allowed&Operator != 0:
		e.Message = "this command requires the operator role"
	case allowed&Admin != 0:
		e.Message = "this command requires the admin role"
	case allowed != 0:
		e.Message = "only nodes may make this request"
	default:
		e.Message = "this version of matriarch has no rule that allows the request"
	}
	e.Message = fmt.Sprintf("permission denied: %s (%s)", e.Message, detail)
	return e
}

// nodeName returns a name for the history, which must not contain text that a client chose.
func nodeName(s *fsm.State, id fsm.NodeID) string {
	if n, ok := s.Nodes[id]; ok {
		return n.Name
	}
	return "an unknown node"
}

// ifBody makes the condition of a call's rule. A body that cannot be decoded is not covered.
func ifBody[T any](covers func(Request, T) bool) func(Request, any) bool {
	return func(r Request, content any) bool {
		var body T
		return json.Unmarshal(content.(json.RawMessage), &body) == nil && covers(r, body)
	}
}
