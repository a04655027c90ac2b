package node

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/view"
	"matriarch/transport"
)

// onNewerIncarnation is called when a handshake has shown a node of a newer incarnation. It must not block.
func (n *node) onNewerIncarnation(peer transport.Peer, incarnation uint64) {
	if !n.opened.Load() {
		return // Both sides keep dialing, so another handshake follows.
	}
	if member, ok := maySupersede(n.consensus.NewestState(), fsm.NodeID(peer.NodeID)); ok {
		n.supersede(fsm.Superseded{Incarnation: incarnation, Node: member.Name, Address: member.Peer, ID: member.ID})
	}
}

// maySupersede reports whether a node's claim of a newer incarnation is believed. The claim stops every primary, so a
// certificate is not enough: removed nodes and arbiters have one too.
func maySupersede(s *fsm.State, id fsm.NodeID) (fsm.Node, bool) {
	member, ok := s.Nodes[id]
	return member, ok && !member.Arbiter()
}

// supersede takes this node out of service, if the incarnation is newer than its own. It does not block.
func (n *node) supersede(by fsm.Superseded) {
	if by.Incarnation <= n.id.Incarnation {
		return
	}
	if err := by.Validate(n.id.Incarnation); err != nil {
		n.log.Warn("ignoring an invalid claim of a newer incarnation", "error", err)
	} else if n.superseded.CompareAndSwap(nil, &by) {
		close(n.supersededSet)
	}
}

// loadSuperseded restores what an earlier run has learned. The agent must know it before its first decision.
func (n *node) loadSuperseded() error {
	by, err := n.dir.Superseded()
	n.supersede(by)
	return err
}

// retireWhenSuperseded waits until the node is superseded. It then records that on disk and in the Raft log, from which
// the nodes that cannot reach the newer incarnation learn of it. The agent stops PostgreSQL by itself.
func (n *node) retireWhenSuperseded(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-n.supersededSet:
	}
	by := *n.superseded.Load()
	if err := n.dir.SaveSuperseded(by); err != nil {
		n.log.Error("could not record that this node is superseded", "error", err)
	}
	n.log.Error("'matriarch recover' has replaced this cluster: this node runs no PostgreSQL until it has joined again",
		"incarnation", n.id.Incarnation, "newer_incarnation", by.Incarnation, "hint", view.RejoinHint(by))
	if n.arbiter != nil {
		return nil
	}
	// Submit retries until a leader has answered, and fails only when the node stops.
	if res, err := n.consensus.Submit(ctx, by); err != nil {
		n.log.Warn("could not revoke the leases of the replaced cluster", "error", err)
	} else if !res.OK {
		n.log.Warn("could not revoke the leases of the replaced cluster", "reason", res.Reason)
	}
	return nil
}

// addressInvalidator invalidates the addresses in pg_dist_node before a group's first primary after a recovery opens.
// The leader could only do that after clients have entered.
type addressInvalidator struct {
	agent.Postgres
	node        *node
	invalidated sync.Map // by database, the epoch in which its addresses were invalidated
}

// Promoted implements agent.Postgres. The leader must not see the old rows either, or it would copy them to workers.
func (p *addressInvalidator) Promoted(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	if tl, parent, fork, err = p.Postgres.Promoted(ctx); err == nil {
		err = p.invalidateAddresses(ctx)
	}
	return tl, parent, fork, err
}

// FirstCommit implements agent.Postgres. An adopted server opens without a promotion.
func (p *addressInvalidator) FirstCommit(ctx context.Context, e fsm.Epoch) error {
	if err := p.invalidateAddresses(ctx); err != nil {
		return err
	}
	return p.Postgres.FirstCommit(ctx, e)
}

func (p *addressInvalidator) invalidateAddresses(ctx context.Context) error {
	s := p.node.consensus.State()
	group := s.Groups[s.Nodes[p.node.id.NodeID].Group]
	if !s.Cluster.Settings.Citus || !s.AwaitsFirstPrimary(group.ID) {
		return nil
	}
	for _, database := range s.Cluster.Settings.Databases {
		if epoch, _ := p.invalidated.Load(database); epoch == group.Epoch {
			continue
		}
		conn, err := p.node.pg.ConnectToDatabase(ctx, database)
		const invalidCatalogName = "3D000"
		if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok && pgErr.Code == invalidCatalogName {
			continue
		}
		if err == nil {
			// Workers that await their adoption belong to no incarnation, and the leader has no address for them.
			err = errors.Join(citus.InvalidateAddresses(ctx, conn, s.Cluster.Origin.Awaited), conn.Close(ctx))
		}
		if err != nil {
			return fmt.Errorf("database %s: %w", database, err)
		}
		p.invalidated.Store(database, group.Epoch)
	}
	return nil
}
