package membership

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/transport"
)

// Superseded returns nil unless a newer incarnation has replaced this node's cluster.
func (m *Member) Superseded() *fsm.Superseded { return m.superseded.Load() }

// OnNewerIncarnation is called when a handshake has shown a node of a newer incarnation. It must not block.
func (m *Member) OnNewerIncarnation(peer transport.Peer, incarnation uint64) {
	if !m.Env.Opened.Load() {
		return // Both sides keep dialing, so another handshake follows.
	}
	if member, ok := maySupersede(m.Env.Consensus.NewestState(), fsm.NodeID(peer.NodeID)); ok {
		m.Supersede(fsm.Superseded{Incarnation: incarnation, Node: member.Name, Address: member.Peer, ID: member.ID})
	}
}

// maySupersede reports whether a node's claim of a newer incarnation is believed. The claim stops every primary, so a
// certificate is not enough: removed nodes and arbiters have one too.
func maySupersede(s *fsm.State, id fsm.NodeID) (fsm.Node, bool) {
	member, ok := s.Nodes[id]
	return member, ok && !member.IsArbiter()
}

// Supersede takes this node out of service, if the incarnation is newer than its own. It does not block.
func (m *Member) Supersede(by fsm.Superseded) {
	if by.Incarnation <= m.Env.Self.Incarnation {
		return
	}
	if err := by.Validate(m.Env.Self.Incarnation); err != nil {
		m.Env.Log.Warn("ignoring an invalid claim of a newer incarnation", "error", err)
	} else if m.superseded.CompareAndSwap(nil, &by) {
		close(m.supersededSet)
	}
}

// LoadSuperseded reads from disk whether the node is superseded. The agent must know that before its first decision.
func (m *Member) LoadSuperseded() error {
	by, err := m.Env.Dir.Superseded()
	m.Supersede(by)
	return err
}

// RetireWhenSuperseded waits until the node is superseded. It then records that on disk and in the Raft log, from which
// the nodes that cannot reach the newer incarnation learn of it. The agent stops PostgreSQL by itself.
func (m *Member) RetireWhenSuperseded(ctx context.Context) error {
	e := m.Env
	select {
	case <-ctx.Done():
		return nil
	case <-m.supersededSet:
	}
	by := *m.superseded.Load()
	if err := e.Dir.SaveSuperseded(by); err != nil {
		e.Log.Error("could not record that this node is superseded", "error", err)
	}
	e.Log.Error(
		"'matriarch recover' has replaced this cluster: this node runs no PostgreSQL until it has joined again",
		"incarnation", e.Self.Incarnation, "newer_incarnation", by.Incarnation,
		"hint", view.RejoinHint(by).String())
	if e.Config.Node.Arbiter {
		return nil
	}
	// Submit retries until a leader has answered, and fails only when the node stops.
	if res, err := e.Consensus.Submit(ctx, by); err != nil {
		e.Log.Warn("could not revoke the leases of the replaced cluster", "error", err)
	} else if !res.OK {
		e.Log.Warn("could not revoke the leases of the replaced cluster", "reason", res.Reason)
	}
	return nil
}
