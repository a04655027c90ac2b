package membership

import (
	"time"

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
	// Postgres is the PostgreSQL address in the answering node's configuration. Arbiters and older releases send none.
	Postgres string `json:"postgres,omitempty"`
	// Protocol is the fsm.Protocol of the answering program. Releases up to 0.3.0 send none.
	Protocol int `json:"protocol,omitempty"`
}

// WasRemoved asks whether the caller was removed from the cluster.
var WasRemoved = rpc.Declare(rpc.Call[rpc.None, bool]{
	Name: "removed", Timeout: 2 * time.Second,
	Purpose: "check whether the caller was removed", Allowed: rpc.Members | rpc.RemovedNode,
})
