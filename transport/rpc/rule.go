package rpc

import "matriarch/fsm"

// Caller is a kind of client, or a set of kinds that are combined with |.
type Caller uint8

// These are the kinds of RPC clients. The first three are users with the role of that name. The others have a node
// certificate.
const (
	Viewer Caller = 1 << iota
	Operator
	Admin
	DatabaseNode
	Arbiter      // an arbiter that calls another node
	LocalArbiter // an arbiter that calls itself, as the command line on its host does
	RemovedNode
)

// These are the sets of callers that permission rules use. A database node has the rights of an admin, and an arbiter
// has the rights of a viewer.
const (
	Arbiters      = Arbiter | LocalArbiter
	Members       = DatabaseNode | Arbiters
	AdminLevel    = Admin | DatabaseNode
	OperatorLevel = Operator | AdminLevel
	ViewerLevel   = Viewer | Arbiters | OperatorLevel
)

// CallerWithRole returns the Caller value for a user with the role r. For an unknown role it returns the empty set,
// which no rule allows.
func CallerWithRole(r fsm.Role) Caller {
	return map[fsm.Role]Caller{fsm.Viewer: Viewer, fsm.Operator: Operator, fsm.Admin: Admin}[r]
}

// Request is the input of a permission check: who makes an RPC or proposes a command, on which node, and the current
// replicated state.
type Request struct {
	Caller Caller     // exactly one kind
	From   fsm.NodeID // the calling node; empty for a user
	To     fsm.NodeID // the node that carries the request out
	State  *fsm.State
}

// Rule is a permission rule: it says which callers may make an RPC or propose a command, and how the request is
// audited. Among the rules with the same name, the first one that covers a request applies.
type Rule struct {
	Name    string // the name of an RPC, or the kind of a command
	Purpose string // describes the requests that the rule covers, for the manual and for error messages
	Allowed Caller

	// Audit is the kind under which a user's request is recorded in the history. It is empty if the request changes
	// nothing, or if the state machine or the call's handler records it.
	Audit fsm.AuditKind
	// AuditSubject names the node or settings that a command changes. The permission check sets it from the state, so a
	// client cannot choose it.
	AuditSubject string
	// AuditNamesNode is true if the history entry names the node that was called.
	AuditNamesNode bool

	// Covers reports whether the rule applies to a request. The content is the JSON body of an RPC, or an fsm.Command.
	// A nil function covers every request.
	Covers func(r Request, content any) bool
}

// AuditedAs returns a copy of the rule with auditing enabled: each request by a user that the rule covers is recorded
// in the cluster's history, as an entry of the given kind.
func (r Rule) AuditedAs(kind fsm.AuditKind) Rule {
	r.Audit = kind
	return r
}
