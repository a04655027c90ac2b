package node

import (
	"context"
	"crypto/x509"
	"time"

	"matriarch/fsm"
	"matriarch/internal/peer"
	"matriarch/rpc"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// tellRemoved answers a node whether it was taken out for good. Once true that stays true, so that any copy of the state will do.
func (n *node) tellRemoved(_ context.Context, from transport.Peer, _ struct{}) (bool, error) {
	_, gone := n.consensus.State().Removed[fsm.NodeID(from.NodeID)]
	return gone, nil
}

const (
	askEvery    = 2 * time.Second  // how often a node without a leader asks whether it was removed
	longSilence = 10 * time.Second // of a leader, who may have sent a last word to a node that was just removed
)

// revoked reports whether a certificate belongs to a node that was taken out for good, or to PostgreSQL, whose account is no operator. Where
// api.client_ca_file is the cluster's own CA, nothing else would keep it from being a credential.
func (n *node) revoked(c *x509.Certificate) bool {
	if pki.IsPostgresCertificate(c) {
		return true
	}
	_, gone := n.consensus.State().Removed[fsm.NodeID(pki.NodeIDOf(c))]
	return gone
}

// learnRemoval asks the nodes known from before while no leader is heard of: a node that was removed while it was away has a copy of the state from
// before.
func (n *node) learnRemoval(ctx context.Context) error {
	t := time.NewTicker(askEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		}
		heard := n.consensus.Status().LastContact
		if _, member := n.consensus.State().Nodes[n.id.NodeID]; member && heard >= 0 && heard < longSilence {
			continue
		}
		for id, addr := range n.seeds() {
			if id != n.id.NodeID && n.removedBy(ctx, id, addr) {
				n.wasRemoved()
				return nil
			}
		}
	}
}

func (n *node) wasRemoved() {
	if n.arbiter != nil {
		n.arbiter.Removed()
		return
	}
	n.agent.Removed()
}

func (n *node) removedBy(ctx context.Context, id fsm.NodeID, addr string) bool {
	isRemoved, err := peer.WasRemoved.Send(ctx, n.router, fsm.Node{ID: id, Peer: addr}, rpc.None{})
	return err == nil && isRemoved
}
