package membership

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// answerWasRemoved reports whether the calling node was removed from the cluster. A removal is permanent, so even a
// stale state that shows the removal is right.
func (m *Member) answerWasRemoved(_ context.Context, from transport.Peer, _ rpc.None) (bool, error) {
	_, isRemoved := m.Env.CommittedState().Removed[fsm.NodeID(from.NodeID)]
	return isRemoved, nil
}

const (
	askInterval      = 2 * time.Second  // how often a node without a leader asks its peers
	maxLeaderSilence = 10 * time.Second // A leader may still have contacted a node shortly after its removal.
)

// WatchForRemoval asks the known peers whether this node was removed, and calls onRemoved if so. It asks only while the
// node has no contact with a Raft leader. A node that was removed while it was down cannot learn of the removal from
// its own copy of the state.
func (m *Member) WatchForRemoval(ctx context.Context, onRemoved func()) error {
	for poll.Tick(ctx, askInterval) {
		changed := m.Env.Changes.Next()
		silence := m.Env.Consensus.Status().LastContact
		if _, member := m.Env.State().Nodes[m.Env.Self.NodeID]; member && silence >= 0 && silence < maxLeaderSilence {
			select {
			case <-ctx.Done():
			case <-changed:
			case <-time.After(maxLeaderSilence - silence - askInterval):
			}
			continue
		}
		for id, addr := range m.Env.KnownPeers() {
			if id == m.Env.Self.NodeID {
				continue
			}
			isRemoved, err := WasRemoved.Send(ctx, m.Env.Router, fsm.Node{ID: id, Peer: addr}, rpc.None{})
			if err == nil && isRemoved {
				onRemoved()
				return nil
			}
		}
	}
	return nil
}
