// Package site is a node's part in a cluster with a standby site (design/backups.md#sites). It spools the WAL of a held
// standby, and carries out a site failover, which has to work without a Raft leader. Package siteops has the operator's
// procedures.
package site

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

const (
	// stepTimeout limits a step whose work does not grow with the WAL, and the time without progress of any other.
	stepTimeout = 2 * time.Minute
	// walTimeout allows a node to read all WAL since its last restartpoint. The node itself notices a disk that hangs.
	walTimeout = time.Hour
)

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
	// IsDryRun asks for the plan although the active site answers. It has no effect together with Confirmed.
	IsDryRun bool `json:"dry_run,omitempty"`
}

// FailoverResult is the answer of Failover.
type FailoverResult struct {
	Plan view.Sites `json:"plan"`
	// State is the cluster state on which an unconfirmed plan is based. A node that has restarted without a Raft leader
	// has applied less than that. Release 0.3.0 does not send it.
	State *fsm.State `json:"state,omitempty"`
	// CopyCommand restores the backups that a failover leaves behind. It is empty without backups.
	CopyCommand string `json:"copy_command,omitempty"`
	// Incarnation is the incarnation that the failover has begun. It is 0 if nothing was changed.
	Incarnation uint64 `json:"incarnation,omitempty"`
}

// AbortFailover is the RPC that withdraws the promises of an interrupted site failover from all nodes that answer.
var AbortFailover = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "site_abort", Timeout: stepTimeout, Purpose: "abort an interrupted site failover", Allowed: rpc.DatabaseNode,
	IsChange: true,
})

// TestLink is the RPC that makes a standby read as much data from its primary as one WAL segment has. The answer is
// true if that takes longer than LinkTimeout.
var TestLink = rpc.Declare(rpc.Call[rpc.None, bool]{
	Name: "site_test_link", Timeout: 2 * LinkTimeout, Purpose: "measure the link between the sites",
	Allowed: rpc.AdminLevel,
})

// ListHooks is the RPC that returns the keys of a node's hooks, without their commands, which may contain secrets.
var ListHooks = rpc.Declare(rpc.Call[rpc.None, []string]{
	Name: "site_list_hooks", Timeout: 2 * probeTimeout, Purpose: "name the hooks that a site move will run",
	Allowed: rpc.AdminLevel,
})

// HasSubscriptions is the RPC that reports whether a node's server has enabled subscriptions.
var HasSubscriptions = rpc.Declare(rpc.Call[rpc.None, bool]{
	Name: "site_has_subscriptions", Timeout: 10 * time.Second,
	Purpose: "check whether a site failover starts subscriptions", Allowed: rpc.AdminLevel,
})

// LinkTimeout is how long the last WAL segments of a switchover may need to cross the link. It leaves a margin to the
// 10 seconds after which a primary's shutdown stops waiting for its standbys.
const LinkTimeout = 8 * time.Second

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
	archiveCall = rpc.Declare(rpc.Call[fsm.WALPosition, archiveExcess]{
		Name: "site_archive", Timeout: stepTimeout,
		Purpose: "find the archived WAL that a site failover would not use", Allowed: rpc.DatabaseNode,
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

// archiveExcess describes the WAL that a group's archive has after a position.
type archiveExcess struct {
	Segments int       `json:"segments"`
	Point    time.Time `json:"point,omitzero"` // Point is the newest restore point in these segments.
}
