// Package peer declares the RPCs between nodes, which no user may call. The RPCs of Raft and of the replicated state
// are in package consensus instead.
package peer

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/login"
	"matriarch/transport/rpc"
)

// Identify asks a node for the ID of its running process. A node uses it to detect that a copy of its own host is
// running.
var Identify = rpc.Declare(rpc.Call[rpc.None, Identity]{
	Name: "identify", Timeout: 2 * time.Second, ToArbiter: true,
	Purpose: "detect a copy of the caller's host", Allowed: rpc.Members,
})

// Identity is the answer to Identify.
type Identity struct {
	// Process distinguishes processes that have the same node certificate.
	Process string `json:"process"`
	// CallerAddress is the caller's peer address according to the answering node's replicated state. It may be empty.
	CallerAddress string `json:"caller_address"`
}

// IssueCertificate asks a node that holds the CA's key to sign an arbiter's certificate request. The request is
// PEM-encoded.
var IssueCertificate = rpc.Declare(rpc.Call[[]byte, IssuedCertificate]{
	Name: "issue_certificate", Timeout: 5 * time.Second,
	Purpose: "renew the caller's own certificate", Allowed: rpc.Arbiters,
})

// IssuedCertificate is the answer to IssueCertificate.
type IssuedCertificate struct {
	Cert []byte `json:"cert"`
	CAs  []byte `json:"cas"` // all trusted CAs, beginning with the signer
}

// WasRemoved asks whether the caller was removed from the cluster.
var WasRemoved = rpc.Declare(rpc.Call[rpc.None, bool]{
	Name: "removed", Timeout: 2 * time.Second,
	Purpose: "check whether the caller was removed", Allowed: rpc.Members | rpc.RemovedNode,
})

// Recruit asks a member to stop streaming from the old primary and to report its WAL position. The Raft leader calls it
// to elect the primary of the given epoch.
var Recruit = rpc.Declare(rpc.Call[fsm.Epoch, decide.Recruit]{
	Name: "recruit", Purpose: "stop streaming for an election", Allowed: rpc.DatabaseNode,
})

// Probe asks a member whether it can reach the given primary.
var Probe = rpc.Declare(rpc.Call[fsm.NodeID, decide.Probe]{
	Name: "probe", Purpose: "check whether the primary is reachable", Allowed: rpc.DatabaseNode,
})

// Pledge asks a member to promise that it will not become primary for a limited time. A primary calls it in order to
// stay up while there is no Raft leader (failsafe mode).
var Pledge = rpc.Declare(rpc.Call[decide.PledgeRequest, rpc.None]{
	Name: "pledge", Purpose: "promise not to elect another primary in failsafe mode", Allowed: rpc.DatabaseNode,
})

// Checkpoint asks a member to run a checkpoint, or a restartpoint on a standby.
var Checkpoint = rpc.Declare(rpc.Call[rpc.None, Position]{
	Name: "checkpoint", Purpose: "run a checkpoint before a switchover", Allowed: rpc.DatabaseNode,
})

// Position is a server's WAL position and replication state. It is the answer to the Checkpoint RPC.
type Position struct {
	LSN       fsm.LSN `json:"lsn"`
	Standby   bool    `json:"standby"`
	Streaming bool    `json:"streaming"`
	Replay    string  `json:"replay,omitempty"` // why a standby has not replayed all WAL that it has received
}

// WaitReplay waits until a standby has replayed the WAL up to the given position. The answer is empty on success, and
// otherwise says why replay is behind.
var WaitReplay = rpc.Declare(rpc.Call[fsm.LSN, string]{
	Name: "wait_replay", Purpose: "wait until an LSN is replayed", Allowed: rpc.DatabaseNode,
})

// WaitOpen waits until the primary of an epoch accepts clients. Paused clients wait meanwhile, so the timeout is short.
var WaitOpen = rpc.Declare(rpc.Call[fsm.Epoch, rpc.None]{
	Name: "wait_open", Timeout: 2 * time.Second,
	Purpose: "wait until a new primary accepts writes", Allowed: rpc.DatabaseNode,
})

// SummarizeWAL asks a member which WAL it has.
var SummarizeWAL = rpc.Declare(rpc.Call[rpc.None, decide.WALSummary]{
	Name: "summarize_wal", Timeout: 3 * time.Second, Purpose: "describe the node's WAL", Allowed: rpc.DatabaseNode,
})

// HoldSessions makes a node's proxy count, park or release the sessions of a primary.
var HoldSessions = rpc.Declare(rpc.Call[proxy.HoldRequest, proxy.HoldResult]{
	Name: "hold_sessions", Timeout: 7 * time.Second,
	Purpose: "hold the proxy's sessions for a switchover", Allowed: rpc.DatabaseNode,
})

// ReadVerifier asks a server's node for the SCRAM verifier of a client's role.
var ReadVerifier = rpc.Declare(rpc.Call[proxy.VerifierRequest, login.Verifier]{
	Name: "read_verifier", Timeout: 3 * time.Second,
	Purpose: "read a role's SCRAM verifier for a proxy", Allowed: rpc.DatabaseNode,
})

// CancelQuery passes a client's cancel key to a node's proxy. The answer says whether that proxy has the session.
var CancelQuery = rpc.Declare(rpc.Call[[]byte, bool]{
	Name: "cancel_query", Timeout: 2 * time.Second,
	Purpose: "cancel a query of another proxy's client", Allowed: rpc.DatabaseNode,
})
