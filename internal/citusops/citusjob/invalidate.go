package citusjob

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
)

// workerInvalidationTimeout limits how long an address that has passed to another group delays a worker's promotion.
const workerInvalidationTimeout = time.Second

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
	if !s.Cluster.Settings.Citus || !isRecovered && !s.HasAnyPassedAddress() {
		return nil
	}
	// Workers that have yet to be adopted keep their addresses. They were never part of the old cluster, and the leader
	// has no other address for them.
	isOutdated := func(g fsm.GroupID, a plan.Addr) bool {
		return s.HasPassedToOtherGroup(g, a.String()) || isRecovered && !slices.Contains(s.Cluster.Origin.Awaited, g)
	}
	if !isRecovered && group.ID != 0 {
		// A prepared transaction can hold the lock, and is decided only after the worker has opened. A worker sends no
		// DDL, so its outdated rows cause only errors until the Raft leader has corrected them.
		ctx, cancel := context.WithTimeout(ctx, workerInvalidationTimeout)
		defer cancel()
		_ = p.invalidateInAllDatabases(ctx, s, group, isOutdated)
		return nil
	}
	return p.invalidateInAllDatabases(ctx, s, group, isOutdated)
}

func (p *AddressInvalidator) invalidateInAllDatabases(
	ctx context.Context, s *fsm.State, group fsm.Group, isOutdated func(fsm.GroupID, plan.Addr) bool,
) error {
	isAfterSiteFailover := s.AwaitsFirstPrimary(group.ID) &&
		s.Cluster.Sites.Failover.Incarnation > group.Sync.Confirmed.Inc
	for _, database := range s.Cluster.Settings.Databases {
		if epoch, _ := p.invalidated.Load(database); epoch == group.Epoch {
			continue
		}
		conn, err := p.PG.Sessions.ConnectToDatabase(ctx, database)
		if pgxutil.State(err) == noDatabase {
			continue
		}
		if err == nil {
			err = citus.InvalidateAddresses(ctx, conn, isOutdated)
			if err == nil && isAfterSiteFailover {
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
