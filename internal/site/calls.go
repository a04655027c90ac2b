// Package site is a node's part in a cluster with a standby site (decision 120). It spools the WAL of a held standby,
// and carries out a site failover, which has to work without a Raft leader. Package siteops has the operator's
// procedures.
package site

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// walTimeout allows a node to read all WAL since its last restartpoint.
const walTimeout = 2 * time.Minute

// Failover is the RPC that plans or carries out a site failover. The receiver forwards it to the database node of its
// site that has the newest cluster state. Only that node, the founder, acts.
var Failover = rpc.Declare(rpc.Call[FailoverRequest, FailoverResult]{
	Name: "site_failover", Timeout: 5 * walTimeout, NoAnswerHint: "'matriarch site status'",
	Purpose: "plan or carry out a site failover", Allowed: rpc.DatabaseNode, IsChange: true,
})

// FailoverRequest is the request of Failover.
type FailoverRequest struct {
	AcceptInconsistency bool       `json:"accept_inconsistency,omitempty"`
	By                  fsm.Author `json:"by,omitzero"`
	// Confirmed is the plan that the operator has accepted. Without it, the call changes nothing.
	Confirmed   *view.Sites `json:"confirmed,omitempty"`
	IsForwarded bool        `json:"forwarded,omitempty"`
}

// FailoverResult is the answer of Failover.
type FailoverResult struct {
	Plan view.Sites `json:"plan"`
	// Incarnation is the incarnation that the failover has begun. It is 0 if nothing was changed.
	Incarnation uint64 `json:"incarnation,omitempty"`
}

// AbortFailover is the RPC that withdraws the promises of an interrupted site failover from all nodes that answer.
var AbortFailover = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "site_abort", Timeout: walTimeout, Purpose: "abort an interrupted site failover", Allowed: rpc.DatabaseNode,
	IsChange: true,
})

// These RPCs are the steps of a site failover. An arbiter's answer counts only towards the majority.
var (
	greetCall = rpc.Declare(rpc.Call[rpc.None, greeting]{
		Name: "site_greet", Timeout: probeTimeout, ToArbiter: true,
		Purpose: "find the nodes that can take part in a site failover", Allowed: rpc.DatabaseNode,
	})
	promiseCall = rpc.Declare(rpc.Call[decide.SitePromise, rpc.None]{
		Name: "site_promise", ToArbiter: true,
		Purpose: "request or withdraw the consent to a site failover", Allowed: rpc.DatabaseNode,
	})
	inspectCall = rpc.Declare(rpc.Call[rpc.None, fsm.StoredWAL]{
		Name: "site_inspect", Timeout: walTimeout,
		Purpose: "find the WAL that a node has for a site failover", Allowed: rpc.DatabaseNode,
	})
	releaseCall = rpc.Declare(rpc.Call[fsm.LSN, rpc.None]{
		Name: "site_release", Timeout: walTimeout,
		Purpose: "replay up to the point of a site failover", Allowed: rpc.DatabaseNode,
	})
)

// greeting is the answer of greetCall.
type greeting struct {
	Index   uint64             `json:"index"` // Index is that of the node's newest cluster state.
	Promise decide.SitePromise `json:"promise,omitzero"`
}
