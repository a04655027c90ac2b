package citusjob

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
)

// AddressInvalidator is an agent.Promoter that also invalidates outdated addresses in pg_dist_node. After a disaster
// recovery of the cluster, those addresses may belong to servers that are no longer part of it. The invalidation
// happens before a group's first primary accepts clients. The Raft leader, which normally maintains pg_dist_node, could
// act only after clients have connected.
type AddressInvalidator struct {
	agent.Promoter
	Self  fsm.NodeID
	State func() *fsm.State
	PG    *pgmanager.Instance

	invalidated sync.Map // by database, the epoch in which its addresses were invalidated
}

// AwaitPromotion waits until the promotion has finished. If the cluster has just been through a disaster recovery, it
// then invalidates the outdated addresses in pg_dist_node. It does so immediately, because the Raft leader would
// otherwise copy the outdated rows to the workers.
func (p *AddressInvalidator) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	tl, parent, fork, err = p.Promoter.AwaitPromotion(ctx)
	if err == nil {
		err = p.invalidateAddresses(ctx)
	}
	return tl, parent, fork, err
}

// MakeFirstCommit commits the first transaction of the new primary in epoch e. If the cluster has just been through a
// disaster recovery, it first invalidates the outdated addresses in pg_dist_node. Invalidating them at promotion is not
// enough, because a server that was adopted as a primary is never promoted.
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
		if pgxutil.State(err) == noDatabase {
			continue
		}
		if err == nil {
			// Workers that have yet to be adopted keep their addresses. They were never part of the old cluster, and
			// the leader has no other address for them.
			err = citus.InvalidateAddresses(ctx, conn, s.Cluster.Origin.Awaited)
			if err == nil && s.Cluster.Sites.Failover.Incarnation > group.Sync.Confirmed.Inc {
				err = pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{AccessMode: pgx.ReadWrite}, func(pgx.Tx) error {
					return citus.AfterRestore(ctx, conn) // The slots of shard moves have stayed at the former site.
				})
			}
			err = errors.Join(err, conn.Close(ctx))
		}
		if err != nil {
			return fmt.Errorf("database %s: %w", database, err)
		}
		p.invalidated.Store(database, group.Epoch)
	}
	return nil
}
