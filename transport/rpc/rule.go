package rpc

import "matriarch/fsm"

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

// The sets of callers that rules use. A database node has the rights of an admin, and an arbiter those of a viewer.
const (
	Arbiters      = Arbiter | LocalArbiter
	Members       = DatabaseNode | Arbiters
	AdminLevel    = Admin | DatabaseNode
	OperatorLevel = Operator | AdminLevel
	ViewerLevel   = Viewer | Arbiters | OperatorLevel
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

	// Audit is the kind under which a user's request is recorded in the history. It is empty if the request changes
	// nothing, or if the state machine or the call's handler records it.
	Audit fsm.AuditKind
	// AuditSubject is the name of the node that a command changes. The permission check sets it from the state, so a
	// client cannot choose it.
	AuditSubject string
	// AuditNamesNode is true if the history entry names the node that was called.
	AuditNamesNode bool

	// Covers receives the JSON body of a call, or an fsm.Command. A nil function covers every request.
	Covers func(r Request, content any) bool
}

// AuditedAs returns a copy of the rule with the given Audit.
func (r Rule) AuditedAs(kind fsm.AuditKind) Rule {
	r.Audit = kind
	return r
}
