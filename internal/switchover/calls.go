package switchover

import (
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/transport/rpc"
)

// WaitReplay waits until a standby has replayed the WAL up to the given position. The answer is empty on success, and
// otherwise says why the standby makes no progress.
var WaitReplay = rpc.Declare(rpc.Call[fsm.LSN, string]{
	Name: "wait_replay", Timeout: rpc.NoTimeout, Purpose: "wait until an LSN is replayed", Allowed: rpc.DatabaseNode,
})

// PadWAL fills most of the primary's current WAL segment before its shutdown. The answer is the end of the padding.
var PadWAL = rpc.Declare(rpc.Call[rpc.None, fsm.LSN]{
	Name: "pad_wal", Timeout: maxPaddingTime,
	Purpose: "fill the WAL segment before a switchover or restart", Allowed: rpc.DatabaseNode,
})

// WaitOpen waits until the primary of an epoch accepts clients. Paused clients wait meanwhile, so the timeout is short.
var WaitOpen = rpc.Declare(rpc.Call[fsm.Epoch, rpc.None]{
	Name: "wait_open", Timeout: 2 * time.Second,
	Purpose: "wait until a new primary accepts writes", Allowed: rpc.DatabaseNode,
})

// CopySlots asks a standby to copy the logical slots of the primary of an epoch without delay. It returns at once.
var CopySlots = rpc.Declare(rpc.Call[fsm.Epoch, SlotCopies]{
	Name: "copy_slots", Timeout: 2 * time.Second,
	Purpose: "copy the primary's logical slots before a switchover", Allowed: rpc.DatabaseNode,
})

// AwaitLockHolders waits up to the given time for the sessions that work under an advisory lock, and lists those left.
var AwaitLockHolders = rpc.Declare(rpc.Call[time.Duration, []pgmanager.LockHolder]{
	Name: "await_lock_holders", Timeout: rpc.NoTimeout,
	Purpose: "wait for sessions that work under an advisory lock", Allowed: rpc.DatabaseNode,
})

// SlotCopies is the answer to CopySlots.
type SlotCopies struct {
	Usable   []string `json:"usable,omitempty"` // the copies that would work after a promotion
	Progress int64    `json:"progress"`         // grows while the standby fetches WAL for its copies, or completes them
}
