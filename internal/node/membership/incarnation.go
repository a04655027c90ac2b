package membership

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/transport"
)

// Superseded returns nil unless a disaster recovery has rebuilt the cluster without this node. In that case the result
// describes the recovered cluster.
func (m *Member) Superseded() *fsm.Superseded { return m.superseded.Load() }

// OnNewerIncarnation is called when a TLS handshake shows that a peer has a higher incarnation number than this node.
// That number counts the cluster's disaster recoveries, so the cluster was recovered without this node. If the peer is
// a known database node, this node goes out of service, unless Follow takes it along. The method does not block.
func (m *Member) OnNewerIncarnation(peer transport.Peer, incarnation uint64) {
	if !m.Env.IsRaftOpen.Load() {
		return // Both sides keep dialing, so another handshake follows.
	}
	member, isTrusted := maySupersede(m.Env.Consensus.NewestState(), fsm.NodeID(peer.NodeID))
	by := fsm.Superseded{Incarnation: incarnation, Node: member.Name, Address: member.Peer, ID: member.ID}
	if isTrusted && (by.Validate(m.Env.Self.Incarnation) != nil || m.Follow == nil || !m.Follow(incarnation)) {
		m.Supersede(by)
	}
}

// maySupersede reports whether to believe the node with the given ID when it claims that a disaster recovery has
// replaced this cluster. Only current database nodes are believed. The claim stops every primary, so a valid
// certificate is not enough: removed nodes and arbiters have one too.
func maySupersede(s *fsm.State, id fsm.NodeID) (fsm.Node, bool) {
	member, ok := s.Nodes[id]
	return member, ok && !member.IsArbiter()
}

// Supersede takes this node out of service, because a disaster recovery has rebuilt the cluster without it. It does
// nothing unless the recovered cluster has a higher incarnation number (count of disaster recoveries) than this node.
// It does not block.
func (m *Member) Supersede(by fsm.Superseded) {
	if by.Incarnation <= m.Env.Self.Incarnation {
		return
	}
	if err := by.Validate(m.Env.Self.Incarnation); err != nil {
		m.Env.Log.Warn("ignoring an invalid notice that 'matriarch recover' has replaced this cluster", "error", err)
	} else if m.superseded.CompareAndSwap(nil, &by) {
		close(m.supersededSet)
	}
}

// LoadSuperseded reads from disk whether a disaster recovery has rebuilt the cluster without this node. Call it before
// the agent starts, so that the agent does not run PostgreSQL for the replaced cluster.
func (m *Member) LoadSuperseded() error {
	by, err := m.Env.Dir.Superseded()
	m.Supersede(by)
	return err
}

// RetireWhenSuperseded waits until this node learns that a disaster recovery has rebuilt the cluster without it. It
// then records that fact on disk. It also records the fact in the old cluster's Raft log, to inform the old nodes that
// cannot reach the recovered cluster. It does not stop PostgreSQL; the agent does that.
func (m *Member) RetireWhenSuperseded(ctx context.Context) error {
	e := m.Env
	select {
	case <-ctx.Done():
		return nil
	case <-m.supersededSet:
	}
	by := *m.superseded.Load()
	if err := e.Dir.SaveSuperseded(by); err != nil {
		e.Log.Error("could not record on disk that 'matriarch recover' has replaced this node's cluster", "error", err)
	}
	e.Log.Error(
		"a new cluster has replaced this one: this node runs no PostgreSQL until it has joined again",
		"incarnation", e.Self.Incarnation, "newer_incarnation", by.Incarnation,
		"hint", view.RejoinHint(by).String())
	if e.Config.Node.Arbiter {
		return nil
	}
	// Submit retries until a leader has answered, and fails only when the node stops.
	if res, err := e.Consensus.Submit(ctx, by); err != nil {
		e.Log.Warn("could not revoke the primary leases of the old cluster that 'matriarch recover' replaced: its "+
			"primaries may still accept writes", "error", err)
	} else if !res.OK {
		e.Log.Warn("could not revoke the primary leases of the old cluster that 'matriarch recover' replaced: its "+
			"primaries may still accept writes", "reason", res.Reason)
	}
	return nil
}
