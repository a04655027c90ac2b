package proxy

import (
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy/access"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/transport/rpc"
)

// SessionQuery selects the sessions that a completed switchover or restart has ended. Without an operation's ID, it
// selects the sessions that a switchover would end now.
type SessionQuery struct {
	Group     fsm.GroupID `json:"group"`
	Operation string      `json:"operation,omitempty"`
}

// ListUnmovable is the RPC that lists the sessions of a node's proxy which cannot move to the next primary.
var ListUnmovable = rpc.Declare(rpc.Call[SessionQuery, HoldResult]{
	Name: "list_unmovable", Timeout: 7 * time.Second,
	Purpose: "list the sessions that a switchover ends", Allowed: rpc.OperatorLevel,
})

// ListSessions is the RPC that lists the sessions of a node's proxy, with the addresses of their clients.
var ListSessions = rpc.Declare(rpc.Call[rpc.None, SessionList]{
	Name: "list_sessions", Timeout: 7 * time.Second, Purpose: "list the proxy's sessions", Allowed: rpc.OperatorLevel,
})

// HoldSessions makes a node's proxy count, park or release the sessions of a primary.
var HoldSessions = rpc.Declare(rpc.Call[HoldRequest, HoldResult]{
	Name: "hold_sessions", Timeout: 7 * time.Second,
	Purpose: "hold the proxy's sessions for a switchover", Allowed: rpc.DatabaseNode,
})

// ReadVerifier asks a server's node for the SCRAM verifier of a client's role.
var ReadVerifier = rpc.Declare(rpc.Call[VerifierRequest, login.Verifier]{
	Name: "read_verifier", Timeout: 3 * time.Second,
	Purpose: "read a role's SCRAM verifier for a proxy", Allowed: rpc.DatabaseNode,
})

// ReadAccessPolicy asks a server's node what the server demands of its clients.
var ReadAccessPolicy = rpc.Declare(rpc.Call[rpc.None, access.Policy]{
	Name: "read_access_policy", Timeout: 3 * time.Second,
	Purpose: "read the server's access rules for a proxy", Allowed: rpc.DatabaseNode,
})

// CancelQuery passes a client's cancel key to a node's proxy. The answer says whether that proxy has the session.
var CancelQuery = rpc.Declare(rpc.Call[[]byte, bool]{
	Name: "cancel_query", Timeout: 2 * time.Second,
	Purpose: "cancel a query of another proxy's client", Allowed: rpc.DatabaseNode,
})

// CanCommit asks a node whether it is the primary of the given epoch, and can commit. A proxy whose own cluster state
// is stale relies on the answer.
var CanCommit = rpc.Declare(rpc.Call[fsm.Epoch, bool]{
	Name: "can_commit", Timeout: time.Second,
	Purpose: "ask a primary whether it can commit", Allowed: rpc.DatabaseNode,
})

// BackendQuestion concerns a client's backend on the given node.
type BackendQuestion struct {
	Question     session.Question `json:"question"`
	Node         fsm.NodeID       `json:"node"`
	Group        fsm.GroupID      `json:"group"`
	PID          uint32           `json:"pid"`
	MayBeStandby bool             `json:"may_be_standby,omitempty"` // The client uses the port for readers.
	Database     []byte           `json:"database,omitempty"`       // for AskSecondPhase and AskForProbe
	// Participant directs AskReplicated to the primary of that group, instead of the backend's node.
	Participant *fsm.GroupID `json:"participant,omitempty"`
	// Timeout is how long the proxy will wait for the answer.
	Timeout time.Duration `json:"timeout,omitempty"`
}

// BackendReply is an agent's reply to a BackendQuestion.
type BackendReply struct {
	session.Reply
	// CommitRecords accompanies the answer to AskSecondPhase, which the proxy completes by asking these groups. It has
	// the ID of the backend's newest two-phase commit on each group.
	CommitRecords map[fsm.GroupID]string `json:"commit_records,omitempty"`
}

// AskAboutBackend asks a server's node whether a client's backend may be cancelled, or has really committed.
var AskAboutBackend = rpc.Declare(rpc.Call[BackendQuestion, BackendReply]{
	Name: "ask_about_backend", Timeout: time.Minute,
	Purpose: "ask about the commit of a proxy's client", Allowed: rpc.DatabaseNode,
})
