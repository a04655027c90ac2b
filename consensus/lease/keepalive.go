package lease

import (
	"time"

	"matriarch/fsm"
)

// Keepalive is the message that every node periodically sends to the Raft leader. It reports the node's status and
// renews the lease that it names, if any.
type Keepalive struct {
	Node     fsm.NodeID  `json:"node"`
	Instance string      `json:"instance"` // identifies the running sentinel of the node
	Group    fsm.GroupID `json:"group"`
	Epoch    fsm.Epoch   `json:"epoch"` // the epoch of the lease to renew; zero if no renewal is due
	Report   fsm.Report  `json:"report"`
	// Lags has a primary's view of the standbys that stream from it. It is for display, and is not replicated.
	Lags map[fsm.NodeID]Lag `json:"lags,omitempty"`
	// StoppedEpoch is the last epoch whose primary this node has stopped from answering queries for good.
	StoppedEpoch fsm.Epoch `json:"stopped_epoch,omitzero"`
}

// Lag is how many bytes of the primary's WAL a standby has not flushed and not replayed, according to
// pg_stat_replication. The reports of two nodes would give a false lag, because they are from different moments.
type Lag struct {
	Flush  int64 `json:"flush,omitempty"`
	Replay int64 `json:"replay,omitempty"`
}

// KeepaliveAnswer is the Raft leader's answer to a keepalive. If the keepalive names a lease, a majority of the voters
// has confirmed the leadership since the keepalive arrived, and Index includes every entry committed before that.
type KeepaliveAnswer struct {
	Held    bool          `json:"held"`  // the sender holds the lease that it named, unrevoked
	Lease   fsm.Lease     `json:"lease"` // the group's lease; deadlines must use its TTL
	Index   uint64        `json:"index"`
	NextIn  time.Duration `json:"next_in"`           // when to send the next keepalive
	RenewIn time.Duration `json:"renew_in"`          // when to send the next keepalive that names the lease
	Removed bool          `json:"removed"`           // the node was permanently removed from the cluster
	Present []fsm.NodeID  `json:"present,omitempty"` // group members that sent a keepalive recently
	Term    uint64        `json:"term"`
	Time    time.Time     `json:"time"` // the leader's wall clock, for diagnostics only
	// Silences has the time since the last keepalive of each group member that is not Present, if the leader knows it.
	Silences map[fsm.NodeID]time.Duration `json:"silences,omitempty"`
	// ReadLeaseTTL is for how long after it sent the keepalive the holder of Lease may answer queries. It is 0 for any
	// other sender.
	ReadLeaseTTL time.Duration `json:"read_lease_ttl,omitempty"`
}

// UntilNextKeepalive returns NextIn. If NextIn is missing or implausibly long, it returns the given keepalive interval.
func (a KeepaliveAnswer) UntilNextKeepalive(interval time.Duration) time.Duration {
	if a.NextIn <= 0 || a.NextIn > 3*interval {
		return interval
	}
	return a.NextIn
}
