// Package env holds what all parts of a running node share: its configuration, its identity, its connections and the
// control plane.
package env

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/rpc"
	"matriarch/transport"
)

// Env is the identity of a node and its access to the rest of the cluster. Package node fills it in while it starts,
// and does not change it afterwards, except for the atomic fields.
type Env struct {
	Config config.Config
	Dir    identity.Dir
	Self   identity.Identity
	Log    *slog.Logger

	TLS       *transport.NodeTLS
	Mux       *transport.Mux
	Dialer    *transport.Dialer
	Client    *transport.Client
	Router    *rpc.Router
	Consensus *consensus.Node

	// Opened is true once Consensus is set. The peer port accepts connections before that.
	Opened atomic.Bool
	// Leading is nil unless this node is the Raft leader. It is always nil on an arbiter.
	Leading atomic.Pointer[Leadership]

	caughtUp atomic.Bool
}

// ErrNotLeader is the answer to a call that only the Raft leader can carry out.
var ErrNotLeader = &transport.Error{Code: transport.CodeNotLeader, Message: "this node is not the Raft leader"}

// State returns this node's copy of the replicated state.
func (n *Env) State() *fsm.State { return n.Consensus.State() }

func (n *Env) Group() fsm.GroupID { return fsm.GroupID(n.Config.Node.Group) }

func (n *Env) IsPrimary(s *fsm.State) bool {
	g := s.Groups[n.Group()]
	return g.Opened() && g.Lease.Holder == n.Self.NodeID
}

// LastSeen is how long ago each node was heard of, while this node leads.
func (n *Env) LastSeen(s *fsm.State) map[fsm.NodeID]time.Duration {
	l := n.Leading.Load()
	if l == nil {
		return nil
	}
	out := map[fsm.NodeID]time.Duration{}
	for id := range s.Nodes {
		if ago, ok := l.Heard(id); ok {
			out[id] = ago
		}
	}
	return out
}

// CatchUp returns once this node's state has been the newest at some time since the agent started. Until then it replays the Raft log.
func (n *Env) CatchUp(ctx context.Context) error {
	return admin.Poll(ctx, time.Second, func() (bool, error) {
		if !n.caughtUp.Load() {
			if _, err := n.Consensus.Read(ctx); err == nil {
				n.caughtUp.Store(true)
			}
		}
		return n.caughtUp.Load(), nil
	})
}

// KnownPeers are the last known addresses of the other nodes.
func (n *Env) KnownPeers() map[fsm.NodeID]string {
	out := map[fsm.NodeID]string{}
	peers, err := n.Dir.Peers()
	if err != nil {
		n.Log.Warn("could not read the last known peers", "error", err)
	}
	for _, p := range peers {
		out[p.ID] = p.Addr
	}
	return out
}

// LinkSecurity is how links to other servers prove themselves now.
func (n *Env) LinkSecurity() fsm.LinkSecurity {
	return n.State().Cluster.Settings.PostgresTLS
}

// ClusterSize returns the number of nodes, or 0 while the node starts.
func (n *Env) ClusterSize() int {
	if !n.Opened.Load() {
		return 0
	}
	return len(n.State().Nodes)
}

func PeersOf(s *fsm.State) []identity.Peer {
	var out []identity.Peer
	for _, id := range s.NodeIDs() {
		out = append(out, identity.Peer{ID: id, Name: s.Nodes[id].Name, Addr: s.Nodes[id].Peer, Group: s.Nodes[id].Group})
	}
	return out
}
