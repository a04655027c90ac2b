package node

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

// errDuplicate ends a node whose identity is in use at another address.
var errDuplicate = errors.New("this host is a copy of a running node")

// processID distinguishes this process from other processes that have the same node certificate.
var processID = rand.Text()

func (n *node) identify(_ context.Context, from transport.Peer, _ struct{}) (peer.Identity, error) {
	return peer.Identity{Process: processID, CallerAddress: n.consensus.State().Nodes[fsm.NodeID(from.NodeID)].Peer}, nil
}

func askIdentity(ctx context.Context, client *transport.Client, id fsm.NodeID, addr string) (peer.Identity, error) {
	return peer.Identify.Send(ctx, rpc.Client{Client: client}, fsm.Node{ID: id, Peer: addr}, rpc.None{})
}

// checkNotDuplicate returns errDuplicate if another process answers as this node at addr, which is the address that the
// cluster has for this node. If no process answers there, the node has moved.
func (n *node) checkNotDuplicate(ctx context.Context, client *transport.Client, addr string) error {
	if addr == "" || addr == n.cfg.Listen { // The advertised address proves nothing: a copy has the same one.
		return nil
	}
	if answer, err := askIdentity(ctx, client, n.id.NodeID, addr); err == nil && answer.Process != processID {
		return fmt.Errorf("%w: node %s (id %s) is already alive at another address, %s. To add this host as a new "+
			"node, put %s and its configuration file aside, and run 'matriarch join' with another name. "+
			"To move the node here, stop it at %[4]s first", errDuplicate, n.id.Name, n.id.NodeID, addr, n.dir)
	}
	return nil
}

// checkNotDuplicateAtStart runs before the node opens its Raft log or starts PostgreSQL, so that a copy neither votes
// nor confirms commits beside the original.
func (n *node) checkNotDuplicateAtStart(ctx context.Context) error {
	identity, err := n.dir.TLS()
	if err != nil {
		return err
	}
	network := transport.TCP{Source: transport.SourceOf(n.cfg.Listen)}
	client := transport.NewClient(&transport.Dialer{Network: network, Identity: identity})
	defer client.Close()
	return n.checkNotDuplicate(ctx, client, n.seeds()[n.id.NodeID])
}

// watchForDuplicate returns errDuplicate if the cluster knows this node under another address at which it is alive.
// The check at the start misses that if the other process was unreachable then, or has moved. The Raft leader
// replicates to only one of the two processes, so the process that hears no leader asks the other nodes.
func (n *node) watchForDuplicate(ctx context.Context) error {
	ticker := time.NewTicker(askEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		addr := n.consensus.State().Nodes[n.id.NodeID].Peer
		if silence := n.consensus.Status().LastContact; silence < 0 || silence >= longSilence {
			addr = n.askOwnAddress(ctx)
		}
		if err := n.checkNotDuplicate(ctx, n.client, addr); err != nil {
			return err
		}
	}
}

// askOwnAddress returns the address of this node according to the first peer that answers, or an empty string.
func (n *node) askOwnAddress(ctx context.Context) string {
	for id, addr := range n.seeds() {
		if id == n.id.NodeID {
			continue
		}
		if answer, err := askIdentity(ctx, n.client, id, addr); err == nil {
			return answer.CallerAddress
		}
	}
	return ""
}

// stopDuplicate stops PostgreSQL and the sentinel of a copy, so that the copy confirms no commit in the name of the
// original. It releases no lease, because a lease in this node's name belongs to the original.
func (n *node) stopDuplicate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopLimit)
	defer cancel()
	return errors.Join(n.sentinel.Stop(ctx, false), n.sentinel.Shutdown(ctx))
}
