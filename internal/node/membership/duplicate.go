package membership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/peer"
	"matriarch/rpc"
	"matriarch/transport"
)

// ErrDuplicate ends a node whose identity is in use at another address.
var ErrDuplicate = errors.New("this host is a copy of a running node")

// processID distinguishes this process from other processes that have the same node certificate.
var processID = rand.Text()

func (n *Member) identify(_ context.Context, from transport.Peer, _ struct{}) (peer.Identity, error) {
	return peer.Identity{Process: processID, CallerAddress: n.State().Nodes[fsm.NodeID(from.NodeID)].Peer}, nil
}

func askIdentity(ctx context.Context, client *transport.Client, id fsm.NodeID, addr string) (peer.Identity, error) {
	return peer.Identify.Send(ctx, rpc.Client{Client: client}, fsm.Node{ID: id, Peer: addr}, rpc.None{})
}

// checkNotDuplicate returns ErrDuplicate if another process answers as this node at addr, which is the address that the
// cluster has for this node. If no process answers there, the node has moved.
func (n *Member) checkNotDuplicate(ctx context.Context, client *transport.Client, addr string) error {
	if addr == "" || addr == n.Config.Listen { // The advertised address proves nothing: a copy has the same one.
		return nil
	}
	if answer, err := askIdentity(ctx, client, n.Self.NodeID, addr); err == nil && answer.Process != processID {
		return fmt.Errorf("%w: node %s (id %s) is already alive at another address, %s. To add this host as a new "+
			"node, put %s and its configuration file aside, and run 'matriarch join' with another name. "+
			"To move the node here, stop it at %[4]s first", ErrDuplicate, n.Self.Name, n.Self.NodeID, addr, n.Dir)
	}
	return nil
}

// CheckNotDuplicateAtStart runs before the node opens its Raft log or starts PostgreSQL, so that a copy neither votes
// nor confirms commits beside the original.
func (n *Member) CheckNotDuplicateAtStart(ctx context.Context) error {
	identity, err := n.Dir.TLS()
	if err != nil {
		return err
	}
	network := transport.TCP{Source: transport.SourceOf(n.Config.Listen)}
	client := transport.NewClient(&transport.Dialer{Network: network, Identity: identity})
	defer client.Close()
	return n.checkNotDuplicate(ctx, client, n.KnownPeers()[n.Self.NodeID])
}

// WatchForDuplicate returns ErrDuplicate if the cluster knows this node under another address at which it is alive.
// The check at the start misses that if the other process was unreachable then, or has moved. The Raft leader
// replicates to only one of the two processes, so the process that hears no leader asks the other nodes.
func (n *Member) WatchForDuplicate(ctx context.Context) error {
	ticker := time.NewTicker(askEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		addr := n.State().Nodes[n.Self.NodeID].Peer
		if silence := n.Consensus.Status().LastContact; silence < 0 || silence >= longSilence {
			addr = n.askOwnAddress(ctx)
		}
		if err := n.checkNotDuplicate(ctx, n.Client, addr); err != nil {
			return err
		}
	}
}

// askOwnAddress returns the address of this node according to the first peer that answers, or an empty string.
func (n *Member) askOwnAddress(ctx context.Context) string {
	for id, addr := range n.KnownPeers() {
		if id == n.Self.NodeID {
			continue
		}
		if answer, err := askIdentity(ctx, n.Client, id, addr); err == nil {
			return answer.CallerAddress
		}
	}
	return ""
}
