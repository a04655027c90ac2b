package leader

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/transport/rpc"
)

// WouldSwitch is the RPC for the dry run of a switchover. The Raft leader returns the node that would become primary.
var WouldSwitch = rpc.Declare(rpc.Call[SwitchoverCheck, fsm.NodeID]{
	Name: "would_switch", Purpose: "dry run of a switchover", Allowed: rpc.OperatorLevel,
})

// SwitchoverCheck describes the switchover for which a dry run is requested. If To is empty, the Raft leader chooses
// the standby.
type SwitchoverCheck struct {
	Group fsm.GroupID `json:"group"`
	To    fsm.NodeID  `json:"to"`
	Force bool        `json:"force,omitempty"` // The switchover would end blocking transactions.
	// WaitsForMoves means that the switchover would first wait for the running Citus shard moves.
	WaitsForMoves bool `json:"waits_for_moves,omitempty"`
}

// Recruit asks a member to stop streaming from the old primary and to report its WAL position. The Raft leader calls it
// to elect the primary of the given epoch.
var Recruit = rpc.Declare(rpc.Call[fsm.Epoch, decide.Recruit]{
	Name: "recruit", Purpose: "stop streaming for an election", Allowed: rpc.DatabaseNode,
})

// Probe asks a member whether it can reach the given primary.
var Probe = rpc.Declare(rpc.Call[fsm.NodeID, decide.Probe]{
	Name: "probe", Purpose: "check whether the primary is reachable", Allowed: rpc.DatabaseNode,
})

// CopyWAL is like Recruit, but the member first fetches the WAL of another member that has answered. A long copy takes
// several calls.
var CopyWAL = rpc.Declare(rpc.Call[decide.Recruit, decide.Recruit]{
	Name: "copy_wal", Timeout: 50 * time.Second, Purpose: "fetch another member's WAL for an election",
	Allowed: rpc.DatabaseNode,
})
