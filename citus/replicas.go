package citus

import (
	"context"
	"errors"
	"fmt"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// ErrHasReplicas means that a group stores replicas of shards that other groups store too. Such shards belong to tables
// that were distributed with citus.shard_replication_factor above 1. Removing the group would drop these replicas.
var ErrHasReplicas = errors.New("holds copies of replicated shards")

// listReplicas lists the shards of distributed tables that both group g and another group store, as one line of text
// for each table.
func listReplicas(ctx context.Context, q metadata.Querier, g fsm.GroupID) ([]string, error) {
	const sql = `SELECT logicalrelid::text, array_agg(shardid ORDER BY shardid)
		FROM pg_dist_placement p JOIN pg_dist_shard USING (shardid) JOIN pg_dist_partition USING (logicalrelid)
		WHERE groupid = $1::int AND partmethod <> 'n'
			AND EXISTS (SELECT FROM pg_dist_placement o WHERE o.shardid = p.shardid AND o.groupid <> p.groupid)
		GROUP BY logicalrelid ORDER BY logicalrelid::text`
	return listShards(ctx, q, sql, g)
}

// checkNoReplicasLeft returns an ErrHasReplicas if group g stores a replica of a shard that another group also stores.
// A drain calls it when Citus finds nothing to move, because such replicas may have no other group to move to.
func checkNoReplicasLeft(ctx context.Context, q metadata.Querier, g fsm.GroupID) error {
	tables, err := listReplicas(ctx, q, g)
	if err != nil || len(tables) == 0 {
		return err
	}
	return message.Errorf("the group %w that cannot move to any other group:\nDETAIL: %s;\nHINT: add a worker group "+
		"and drain again, or discard these copies with 'matriarch citus remove-group %d --drop-copies'",
		ErrHasReplicas, message.Join(tables, "; "), g)
}

// CheckNoReplicas returns an ErrHasReplicas that names tables and shards if removing group g would leave a shard of a
// distributed table with fewer replicas. Reference tables do not count. Any node may call CheckNoReplicas.
func (adm *Admin) CheckNoReplicas(ctx context.Context, wants []plan.Wanted, g fsm.GroupID) error {
	found, err := adm.listInAllDatabases(ctx, wants, g, listReplicas)
	if err != nil {
		return fmt.Errorf("could not list the replicated shards of group %d: %w", g, err)
	}
	if len(found) == 0 {
		return nil
	}
	return message.Errorf("group %d %w: %s:"+
		"\nHINT: move them with 'matriarch citus drain %[1]d', or discard this group's copies with --drop-copies",
		g, ErrHasReplicas, message.Join(found, "; "))
}
