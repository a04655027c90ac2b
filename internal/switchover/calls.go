package switchover

import (
	"time"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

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
