// Package env holds what all parts of a running node share: its configuration, its identity, its connections and the
// control plane.
package env

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/consensus"
	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/poll"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Env is the identity of a node and its access to the rest of the cluster. Package node fills it in while it starts,
// and does not change it afterwards, except for Management, Jobs, Changes and the atomic fields.
type Env struct {
	Config config.Config
	Dir    statedir.Dir
	Self   statedir.Identity
	Log    *slog.Logger

	TLS       *transport.NodeTLS
	Mux       *transport.Mux
	Dialer    *transport.Dialer
	Client    *transport.Client
	Router    *rpc.Router
	Consensus *consensus.Node

	// Management says when the node manages its server.
	Management *Management

	// Jobs receives the results of the node's background jobs.
	Jobs jobwatch.Tracker

	// Changes is notified when more than progress values have changed in the replicated state, and when this node
	// becomes the Raft leader.
	Changes poll.Broadcast

	// IsRaftOpen is true once Consensus is set. The peer port accepts connections before that.
	IsRaftOpen atomic.Bool
	// Leading holds the current term while this node is the Raft leader, and is nil otherwise. It is always nil on an
	// arbiter.
	Leading atomic.Pointer[Leadership]

	caughtUp atomic.Bool
}

// ErrNotLeader is the answer to a call that only the Raft leader can carry out.
var ErrNotLeader = &transport.Error{Code: transport.CodeNotLeader, Message: "this node is not the Raft leader"}

// State returns this node's copy of the replicated state.
func (e *Env) State() *fsm.State { return e.Consensus.State() }

// CommittedState is like State, but is not empty after a restart. Checks of credentials use it.
func (e *Env) CommittedState() *fsm.State { return e.Consensus.CommittedState() }

// ClusterName returns the cluster's current name, or else its short ID.
func (e *Env) ClusterName() string {
	return cmp.Or(e.State().Cluster.Settings.Name, fsm.ShortenClusterID(e.Self.ClusterID))
}

// Group returns the id of this node's group.
func (e *Env) Group() fsm.GroupID { return fsm.GroupID(e.Config.Node.Group) }

// GroupState returns this node's group from the local copy of the replicated state.
func (e *Env) GroupState() fsm.Group { return e.State().Groups[e.Group()] }

// IsPrimary reports whether, according to the cluster state s, this node is its group's primary and accepts client
// connections.
func (e *Env) IsPrimary(s *fsm.State) bool {
	g := s.Groups[e.Group()]
	return g.IsOpen() && g.Lease.Holder == e.Self.NodeID
}

// AddNodeConditions returns a copy of r with the current conditions of this node's Raft log and background jobs. They
// bypass the agent's main loop, which an arbiter does not have, and which may hang on the same disk as the Raft log.
func (e *Env) AddNodeConditions(r fsm.Report) fsm.Report {
	r.Conditions = slices.DeleteFunc(slices.Clone(r.Conditions), func(c fsm.Condition) bool {
		return c.Is(fsm.JobFails) || c.Is(fsm.RaftLogFaults...)
	})
	r.Conditions.Add(e.Consensus.LogCondition())
	r.Conditions.Add(e.Jobs.Conditions()...)
	return r
}

// LastSeen returns how long ago each node sent a keepalive. It returns nil unless this node is the Raft leader.
func (e *Env) LastSeen(s *fsm.State) map[fsm.NodeID]time.Duration {
	l := e.Leading.Load()
	if l == nil {
		return nil
	}
	out := map[fsm.NodeID]time.Duration{}
	for id := range s.Nodes {
		if ago, ok := l.SinceKeepalive(id); ok {
			out[id] = ago
		}
	}
	return out
}

// Lags returns the standbys' lags from the last keepalive of each primary. It returns nil unless this node leads.
func (e *Env) Lags(s *fsm.State) map[fsm.NodeID]lease.Lag {
	l := e.Leading.Load()
	if l == nil {
		return nil
	}
	out := map[fsm.NodeID]lease.Lag{}
	for id, n := range s.Nodes {
		last, _ := l.LastKeepalive(s.Groups[n.Group].Lease.Holder)
		if lag, ok := last.Lags[id]; ok {
			out[id] = lag
		}
	}
	return out
}

// CatchUp waits until this node's copy of the state has been up to date at least once since the start. Until then the
// node may still be replaying old entries of the Raft log. It fails only if ctx ends.
func (e *Env) CatchUp(ctx context.Context) error {
	return poll.Until(ctx, time.Second, func() (bool, error) {
		if !e.caughtUp.Load() {
			if _, err := e.Consensus.Read(ctx); err == nil {
				e.caughtUp.Store(true)
			}
		}
		return e.caughtUp.Load(), nil
	})
}

// KnownPeers returns the nodes' peer addresses as this node last saved them to disk. They are available before Raft has
// started.
func (e *Env) KnownPeers() map[fsm.NodeID]string {
	out := map[fsm.NodeID]string{}
	peers, err := e.Dir.Peers()
	if err != nil {
		e.Log.Warn("could not read the saved addresses of the other nodes", "error", err)
	}
	for _, p := range peers {
		out[p.ID] = p.Addr
	}
	return out
}

// LinkSecurity returns how the PostgreSQL servers of the cluster currently authenticate to each other.
func (e *Env) LinkSecurity() fsm.LinkSecurity {
	return e.State().Cluster.Settings.PostgresTLS
}

// ClusterSize returns the number of nodes, or 0 while the node starts.
func (e *Env) ClusterSize() int {
	if !e.IsRaftOpen.Load() {
		return 0
	}
	return len(e.State().Nodes)
}

// PeersOf returns the names and addresses of all nodes, sorted by id.
func PeersOf(s *fsm.State) (peers []statedir.Peer) {
	for _, id := range s.NodeIDs() {
		n := s.Nodes[id]
		peers = append(peers, statedir.Peer{ID: id, Name: n.Name, Addr: n.Peer, Group: n.Group})
	}
	return peers
}
