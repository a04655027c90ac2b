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

// AddressInvalidator invalidates the addresses in pg_dist_node before a group's first primary after a recovery opens.
// The leader could only do that after clients have entered.
type AddressInvalidator struct {
	agent.Promoter
	Self  fsm.NodeID
	State func() *fsm.State
	PG    *pgmanager.Instance

	invalidated sync.Map // by database, the epoch in which its addresses were invalidated
}

// AwaitPromotion implements agent.Promoter. The leader must not see the old rows either, because it would copy them to
// the workers.
func (p *AddressInvalidator) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	if tl, parent, fork, err = p.Promoter.AwaitPromotion(ctx); err == nil {
		err = p.invalidateAddresses(ctx)
	}
	return tl, parent, fork, err
}

// MakeFirstCommit implements agent.Promoter. An adopted server opens without a promotion.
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
