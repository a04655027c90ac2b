package membership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"matriarch/fsm"
	"matriarch/internal/peer"
	"matriarch/internal/poll"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// ErrDuplicate ends a node whose identity is in use at another address.
var ErrDuplicate = errors.New("this host is a copy of a running node")

// processID distinguishes this process from other processes that have the same node certificate.
var processID = rand.Text()

func (m *Member) identify(_ context.Context, from transport.Peer, _ rpc.None) (peer.Identity, error) {
	return peer.Identity{Process: processID, CallerAddress: m.Env.State().Nodes[fsm.NodeID(from.NodeID)].Peer}, nil
}

// askIdentity bypasses the router, which would answer a call for this node's id itself.
func (m *Member) askIdentity(ctx context.Context, id fsm.NodeID, addr string) (peer.Identity, error) {
	return peer.Identify.Send(ctx, rpc.Client{Client: m.Env.Client}, fsm.Node{ID: id, Peer: addr}, rpc.None{})
}

// CheckNotDuplicate returns ErrDuplicate if another process answers as this node at addr, which is the address that the
// cluster has for this node. If no process answers there, the node has moved.
func (m *Member) CheckNotDuplicate(ctx context.Context, addr string) error {
	if addr == "" || addr == m.Env.Config.Listen { // The advertised address proves nothing: a copy has the same one.
		return nil
	}
	if answer, err := m.askIdentity(ctx, m.Env.Self.NodeID, addr); err == nil && answer.Process != processID {
		return fmt.Errorf("%w: node %s (id %s) is already alive at another address, %s. To add this host as a new "+
			"node, put %s and its configuration file aside, and run 'matriarch join' with another name. "+
			"To move the node here, stop it at %[4]s first",
			ErrDuplicate, m.Env.Self.Name, m.Env.Self.NodeID, addr, m.Env.Dir)
	}
	return nil
}

// WatchForDuplicate returns ErrDuplicate if the cluster knows this node under another address at which it is alive.
// The check at the start misses that if the other process was unreachable then, or has moved. The Raft leader
// replicates to only one of the two processes, so the process that hears no leader asks the other nodes.
func (m *Member) WatchForDuplicate(ctx context.Context) error {
	for poll.Sleep(ctx, askInterval) {
		addr := m.Env.State().Nodes[m.Env.Self.NodeID].Peer
		if silence := m.Env.Consensus.Status().LastContact; silence < 0 || silence >= maxLeaderSilence {
			addr = m.askOwnAddress(ctx)
		}
		if err := m.CheckNotDuplicate(ctx, addr); err != nil {
			return err
		}
	}
	return nil
}

// askOwnAddress returns the address of this node according to the first peer that answers, or an empty string.
func (m *Member) askOwnAddress(ctx context.Context) string {
	for id, addr := range m.Env.KnownPeers() {
		if id == m.Env.Self.NodeID {
			continue
		}
		if answer, err := m.askIdentity(ctx, id, addr); err == nil {
			return answer.CallerAddress
		}
	}
	return ""
}
