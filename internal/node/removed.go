package node

import (
	"context"
	"crypto/x509"
	"errors"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/transport"
)

// callRemoved asks a node whether the caller was taken out.
const callRemoved = "removed"

type removedAnswer struct {
	Removed bool `json:"removed"`
}

// tellRemoved answers a node whether it was taken out for good. Once true that stays true, so that any copy of the state will do.
func (n *node) tellRemoved(_ context.Context, from transport.Peer, _ struct{}) (removedAnswer, error) {
	_, gone := n.consensus.State().Removed[fsm.NodeID(from.NodeID)]
	return removedAnswer{gone}, nil
}

const (
	askEvery    = 2 * time.Second  // how often a node without a leader asks whether it was removed
	longSilence = 10 * time.Second // of a leader, who may have sent a last word to a node that was just removed
)

// revoked reports whether a certificate belongs to a node that was taken out for good, or to PostgreSQL, whose account is no operator. Where
// api.client_ca_file is the cluster's own CA, nothing else would keep it from being a credential.
func (n *node) revoked(c *x509.Certificate) bool {
	if transport.OfPostgres(c) {
		return true
	}
	_, gone := n.consensus.State().Removed[fsm.NodeID(transport.NodeOf(c))]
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
	cctx, cancel := context.WithTimeout(ctx, askEvery)
	defer cancel()
	var ans removedAnswer
	return n.client.Call(cctx, addr, string(id), callRemoved, struct{}{}, &ans) == nil && ans.Removed
}

// allow keeps removed nodes out of Raft and gossip, and keys that are no user's. Connections for calls stay open to removed nodes, for the one by
// which they learn it.
func (n *node) allow(k transport.Kind, p transport.Peer) error {
	if k == transport.KindUser {
		if !n.opened.Load() {
			return errors.New("the node is starting: try again in a moment")
		}
		_, err := user(n.consensus.State(), p.Key)
		return err
	}
	if k != transport.KindRaft && k != transport.KindGossip {
		return nil
	}
	return n.stays(p)
}

// mayCall leaves one call to removed nodes, and keeps keys from arbiters.
func (n *node) mayCall(from transport.Peer, call string) error {
	if call == callRemoved {
		return nil
	}
	if err := n.stays(from); err != nil || call != admin.CallKeys || from.NodeID == string(n.id.NodeID) {
		return err
	}
	return mayHaveKeys(n.consensus.State(), fsm.NodeID(from.NodeID))
}

// mayHaveKeys refuses a node that this copy of the state does not know yet, too: it may be an arbiter.
func mayHaveKeys(s *fsm.State, id fsm.NodeID) error {
	switch n, known := s.Nodes[id]; {
	case !known:
		return refusal("this node does not know the caller yet: try again when 'matriarch list' here shows it")
	case n.Arbiter():
		return refusal("an arbiter gets no keys and changes none: run this on a host with a database")
	}
	return nil
}

func (n *node) stays(p transport.Peer) error {
	if !n.opened.Load() {
		return nil
	}
	if _, gone := n.consensus.State().Removed[fsm.NodeID(p.NodeID)]; gone {
		return errors.New("this node was removed from the cluster permanently")
	}
	return nil
}
