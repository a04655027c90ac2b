package citus

import (
	"context"
	"slices"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// groupShards summarizes the shards that one group stores.
type groupShards struct {
	group fsm.GroupID
	count int
	first string // the name of the shard with the lowest ID
}

const groupShardsSQL = `SELECT groupid, count(*), (array_agg(name ORDER BY shardid))[1]
	FROM pg_dist_placement
		JOIN (SELECT shardid, logicalrelid::text || '_' || shardid AS name FROM pg_dist_shard) s USING (shardid)
	GROUP BY groupid ORDER BY groupid`

// findOrphanedShards reports the shards that a dropped Citus extension has left behind: those of one worker, or those
// of all groups if the coordinator has lost its extension. It reads the first primary that still has the metadata.
func (adm *Admin) findOrphanedShards(
	ctx context.Context, want plan.Wanted, seen map[fsm.GroupID]plan.Actual, open sessionOpener,
) (out []plan.Finding) {
	isOrphaned := func(g fsm.GroupID) bool { return seen[0].ExtensionDropped || seen[g].ExtensionDropped }
	intact := listGroupsWithMetadata(want, seen)
	if len(intact) == 0 || !slices.ContainsFunc(want.Groups(), isOrphaned) {
		return nil
	}
	columns := func(s *groupShards) []any { return []any{&s.group, &s.count, &s.first} }
	ctx, cancel := context.WithTimeout(ctx, adm.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	q, closeSession, err := open(ctx, want.PrimaryEndpoints()[intact[0]])
	if err != nil {
		return nil // The dropped extension is reported in any case.
	}
	defer closeSession()
	all, _ := metadata.Collect(ctx, q, columns, groupShardsSQL)
	for _, s := range all {
		if isOrphaned(s.group) {
			out = append(out, plan.ShardsOrphaned.With(s.group, s.count, s.first))
		}
	}
	return out
}
