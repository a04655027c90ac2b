package citusadmin

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager"
)

// AddressInvalidator wraps an agent.Promoter. After a recovery of the cluster, it invalidates the old addresses in
// pg_dist_node before a group's first primary accepts clients. The Raft leader could do that only after clients have
// connected.
type AddressInvalidator struct {
	agent.Promoter
	Self  fsm.NodeID
	State func() *fsm.State
	PG    *pgmanager.Instance

	invalidated sync.Map // by database, the epoch in which its addresses were invalidated
}

// AwaitPromotion waits for the end of the promotion, and then invalidates the addresses in pg_dist_node if the cluster
// was just recovered. This happens so early because the Raft leader would otherwise copy the old rows to the workers.
func (p *AddressInvalidator) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	if tl, parent, fork, err = p.Promoter.AwaitPromotion(ctx); err == nil {
		err = p.invalidateAddresses(ctx)
	}
	return tl, parent, fork, err
}

// MakeFirstCommit invalidates the addresses in pg_dist_node if the cluster was just recovered, and then makes the
// epoch's first commit. This covers an adopted primary, which accepts clients without a promotion.
func (p *AddressInvalidator) MakeFirstCommit(ctx context.Context, e fsm.Epoch) error {
	if err := p.invalidateAddresses(ctx); err != nil {
		return err
	}
	return p.Promoter.MakeFirstCommit(ctx, e)
}

func (p *AddressInvalidator) invalidateAddresses(ctx context.Context) error {
	s := p.State()
	group := s.Groups[s.Nodes[p.Self].Group]
	if !s.Cluster.Settings.Citus || !s.AwaitsFirstPrimary(group.ID) {
		return nil
	}
	for _, database := range s.Cluster.Settings.Databases {
		if epoch, _ := p.invalidated.Load(database); epoch == group.Epoch {
			continue
		}
		conn, err := p.PG.Sessions.ConnectToDatabase(ctx, database)
		const invalidCatalogName = "3D000"
		if pgsql.State(err) == invalidCatalogName {
			continue
		}
		if err == nil {
			// Workers that have yet to be adopted keep their addresses. They were never part of the old cluster, and
			// the leader has no other address for them.
			err = errors.Join(citus.InvalidateAddresses(ctx, conn, s.Cluster.Origin.Awaited), conn.Close(ctx))
		}
		if err != nil {
			return fmt.Errorf("database %s: %w", database, err)
		}
		p.invalidated.Store(database, group.Epoch)
	}
	return nil
}
