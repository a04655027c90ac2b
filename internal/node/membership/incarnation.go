package membership

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/transport"
)

// Superseded returns nil unless a newer incarnation has replaced this node's cluster.
func (n *Member) Superseded() *fsm.Superseded { return n.superseded.Load() }

// OnNewerIncarnation is called when a handshake has shown a node of a newer incarnation. It must not block.
func (n *Member) OnNewerIncarnation(peer transport.Peer, incarnation uint64) {
	if !n.Opened.Load() {
		return // Both sides keep dialing, so another handshake follows.
	}
	if member, ok := maySupersede(n.Consensus.NewestState(), fsm.NodeID(peer.NodeID)); ok {
		n.Supersede(fsm.Superseded{Incarnation: incarnation, Node: member.Name, Address: member.Peer, ID: member.ID})
	}
}

// maySupersede reports whether a node's claim of a newer incarnation is believed. The claim stops every primary, so a
// certificate is not enough: removed nodes and arbiters have one too.
func maySupersede(s *fsm.State, id fsm.NodeID) (fsm.Node, bool) {
	member, ok := s.Nodes[id]
	return member, ok && !member.Arbiter()
}

// Supersede takes this node out of service, if the incarnation is newer than its own. It does not block.
func (n *Member) Supersede(by fsm.Superseded) {
	if by.Incarnation <= n.Self.Incarnation {
		return
	}
	if err := by.Validate(n.Self.Incarnation); err != nil {
		n.Log.Warn("ignoring an invalid claim of a newer incarnation", "error", err)
	} else if n.superseded.CompareAndSwap(nil, &by) {
		close(n.supersededSet)
	}
}

// LoadSuperseded restores what an earlier run has learned. The agent must know it before its first decision.
func (n *Member) LoadSuperseded() error {
	by, err := n.Dir.Superseded()
	n.Supersede(by)
	return err
}

// RetireWhenSuperseded waits until the node is superseded. It then records that on disk and in the Raft log, from which
// the nodes that cannot reach the newer incarnation learn of it. The agent stops PostgreSQL by itself.
func (n *Member) RetireWhenSuperseded(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-n.supersededSet:
	}
	by := *n.superseded.Load()
	if err := n.Dir.SaveSuperseded(by); err != nil {
		n.Log.Error("could not record that this node is superseded", "error", err)
	}
	n.Log.Error("'matriarch recover' has replaced this cluster: this node runs no PostgreSQL until it has joined again",
		"incarnation", n.Self.Incarnation, "newer_incarnation", by.Incarnation, "hint", view.RejoinHint(by))
	if n.Config.Node.Arbiter {
		return nil
	}
	// Submit retries until a leader has answered, and fails only when the node stops.
	if res, err := n.Consensus.Submit(ctx, by); err != nil {
		n.Log.Warn("could not revoke the leases of the replaced cluster", "error", err)
	} else if !res.OK {
		n.Log.Warn("could not revoke the leases of the replaced cluster", "reason", res.Reason)
	}
	return nil
}
