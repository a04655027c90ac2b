package citusjob

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
)

// databaseIsClosed is the SQLSTATE of a login to a database that allows no connections, and so has no clients.
const databaseIsClosed = "55000"

// AddressInvalidator is an agent.Promoter that also invalidates outdated addresses in pg_dist_node. After a disaster
// recovery of the cluster, those addresses may belong to servers that are no longer part of it. After a move of
// hosts, they may belong to another group. The invalidation happens before a new primary accepts clients. The Raft
// leader, which normally maintains pg_dist_node, could act only after clients have connected.
type AddressInvalidator struct {
	agent.Promoter
	Self  fsm.NodeID
	State func() *fsm.State
	PG    *pgmanager.Instance

	invalidated sync.Map // by database, the epoch in which its addresses were invalidated
}

// AwaitPromotion waits until the promotion has finished. It then invalidates any outdated addresses in pg_dist_node
// immediately, because the Raft leader would otherwise copy those rows to the workers.
func (p *AddressInvalidator) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	tl, parent, fork, err = p.Promoter.AwaitPromotion(ctx)
	if err == nil {
		err = p.invalidateAddresses(ctx)
	}
	return tl, parent, fork, err
}

// MakeFirstCommit commits the first transaction of the new primary in epoch e. It first invalidates any outdated
// addresses in pg_dist_node. Invalidating them at promotion is not enough, because a server that was adopted as a
// primary is never promoted.
func (p *AddressInvalidator) MakeFirstCommit(ctx context.Context, e fsm.Epoch) error {
	if err := p.invalidateAddresses(ctx); err != nil {
		return err
	}
	return p.Promoter.MakeFirstCommit(ctx, e)
}

func (p *AddressInvalidator) invalidateAddresses(ctx context.Context) error {
	s := p.State()
	group := s.Groups[s.Nodes[p.Self].Group]
	isRecovered := s.AwaitsFirstPrimary(group.ID)
	// A worker's outdated row causes only errors, unless it leads to that worker itself.
	isHarmful := func(address string) bool { return group.ID == 0 || address == s.Nodes[p.Self].Postgres }
	if !s.Cluster.Settings.Citus || !isRecovered && !slices.ContainsFunc(s.ListPassedAddresses(), isHarmful) {
		return nil
	}
	// Workers that have yet to be adopted keep their addresses. They were never part of the old cluster, and the leader
	// has no other address for them.
	isOutdated := func(g fsm.GroupID, a plan.Addr) bool {
		return isHarmful(a.String()) && s.HasPassedToOtherGroup(g, a.String()) ||
			isRecovered && !slices.Contains(s.Cluster.Origin.Awaited, g)
	}
	for _, database := range s.Cluster.Settings.Databases {
		if epoch, _ := p.invalidated.Load(database); epoch == group.Epoch {
			continue
		}
		conn, err := p.PG.Sessions.ConnectToDatabase(ctx, database)
		if code := pgxutil.State(err); code == noDatabase || code == databaseIsClosed {
			continue
		}
		if err == nil {
			err = citus.InvalidateAddresses(ctx, conn, isOutdated)
			if err == nil && isRecovered && s.Cluster.Sites.Failover.Incarnation > group.Sync.Confirmed.Inc {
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
