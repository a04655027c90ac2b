package membership

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/internal/peer"
	"matriarch/rpc"
	"matriarch/transport"
)

// tellRemoved answers a node whether it was taken out for good. Once true that stays true, so that any copy of the state will do.
func (n *Member) tellRemoved(_ context.Context, from transport.Peer, _ struct{}) (bool, error) {
	_, gone := n.State().Removed[fsm.NodeID(from.NodeID)]
	return gone, nil
}

const (
	askEvery    = 2 * time.Second  // how often a node without a leader asks whether it was removed
	longSilence = 10 * time.Second // of a leader, who may have sent a last word to a node that was just removed
)

// WatchForRemoval asks the nodes known from before while no leader is heard of: a node that was removed while it was away has a copy of the state from
// before.
func (n *Member) WatchForRemoval(ctx context.Context, onRemoved func()) error {
	t := time.NewTicker(askEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		}
		heard := n.Consensus.Status().LastContact
		if _, member := n.State().Nodes[n.Self.NodeID]; member && heard >= 0 && heard < longSilence {
			continue
		}
		for id, addr := range n.KnownPeers() {
			if id != n.Self.NodeID && n.removedBy(ctx, id, addr) {
				onRemoved()
				return nil
			}
		}
	}
}

func (n *Member) removedBy(ctx context.Context, id fsm.NodeID, addr string) bool {
	isRemoved, err := peer.WasRemoved.Send(ctx, n.Router, fsm.Node{ID: id, Peer: addr}, rpc.None{})
	return err == nil && isRemoved
}
