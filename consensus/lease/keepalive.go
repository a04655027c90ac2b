package lease

import (
	"time"

	"matriarch/fsm"
)

// Keepalive is the periodic message of every node to the leader. KeepaliveAnswer.NextIn schedules the next one.
type Keepalive struct {
	Node     fsm.NodeID  `json:"node"`
	Instance string      `json:"instance"` // of the node's sentinel
	Group    fsm.GroupID `json:"group"`
	Epoch    fsm.Epoch   `json:"epoch"` // of the lease to renew; zero: none
	Report   fsm.Report  `json:"report"`
}

// KeepaliveAnswer is the state right after the keepalive's own log entry, which is committed.
type KeepaliveAnswer struct {
	Held    bool          `json:"held"`  // the asked epoch is held by this node and instance, and not revoked
	Lease   fsm.Lease     `json:"lease"` // of the group; its TTL is the one to count with
	Index   uint64        `json:"index"`
	NextIn  time.Duration `json:"next_in"`           // when to send the next keepalive
	Removed bool          `json:"removed"`           // the node was taken out of the cluster for good
	Unknown bool          `json:"unknown"`           // the node is not, or not yet, in the state
	Present []fsm.NodeID  `json:"present,omitempty"` // members of the group whose keepalives came lately
	Term    uint64        `json:"term"`
	Time    time.Time     `json:"time"` // the leader's wall clock, for diagnostics only
}
