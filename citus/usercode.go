package citus

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/internal/util/message"
)

// untrustedFunctionsSQL lists the calls in the stored expressions of domains, distributed tables and shards that are
// unsafe for a superuser. It reads the expression trees, because pg_depend omits built-in functions. Among the
// functions of PostgreSQL and extensions, those that run queries or access files are volatile or not parallel safe.
const untrustedFunctionsSQL = `WITH of_tables (id, tree) AS (
		SELECT conrelid, conbin FROM pg_constraint
		UNION ALL SELECT indrelid, indexprs FROM pg_index
		UNION ALL SELECT indrelid, indpred FROM pg_index
		UNION ALL SELECT stxrelid, stxexprs FROM pg_statistic_ext
		UNION ALL SELECT partrelid, partexprs FROM pg_partitioned_table
		UNION ALL SELECT adrelid, adbin FROM pg_attrdef
			JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> ''
	), expressions (object, tree) AS (
		SELECT 'table ' || id::regclass, tree FROM of_tables WHERE tree IS NOT NULL AND (
			id IN (SELECT logicalrelid FROM pg_dist_partition)
			OR substring(id::regclass::text, '_(\d+)"?$') IN (SELECT shardid::text FROM pg_dist_shard))
		UNION ALL SELECT 'domain ' || contypid::regtype, conbin FROM pg_constraint
			WHERE contypid <> 0 AND NOT pg_is_other_temp_schema(connamespace))
	SELECT min(object) || ' calls ' || p.oid::regprocedure
	FROM expressions, regexp_matches(tree::text, ' :(?:op)?funcid (\d+)', 'g') id
		JOIN pg_proc p ON p.oid = id[1]::oid JOIN pg_authid owner ON owner.oid = proowner
	WHERE NOT rolsuper OR (provolatile = 'v' OR proparallel <> 's') AND (pronamespace = 'pg_catalog'::regnamespace
		OR EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e')))
	GROUP BY p.oid ORDER BY 1`

// checkTableFunctions returns an error if the distributed tables on one of the primaries call untrusted functions.
// Citus would run them as a superuser when it copies the tables. The check cannot bind a table's owner, who can change
// the table until Citus' background worker reaches it.
func (adm *Admin) checkTableFunctions(ctx context.Context, want plan.Wanted) error {
	primaries := want.PrimaryEndpoints()
	for _, g := range slices.Sorted(maps.Keys(primaries)) {
		q, closeSession, err := adm.Dialer.DialOnce(ctx, primaries[g])
		if err != nil {
			return err
		}
		calls, err := metadata.Collect(ctx, q, func(call *string) []any { return []any{call} }, untrustedFunctionsSQL)
		closeSession()
		if err != nil {
			return fmt.Errorf("could not check the functions of the tables on group %d: %w", g, err)
		}
		if len(calls) > 0 {
			return message.Errorf("copying the tables would run untrusted functions as a superuser:"+
				"\nDETAIL: on group %d, %s;"+
				"\nHINT: see \"Functions in distributed tables\" in docs/internals/security.md",
				g, message.List(calls))
		}
	}
	return nil
}
