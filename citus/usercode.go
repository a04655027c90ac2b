package citus

import (
	"context"
	"fmt"

	"matriarch/citus/metadata"
)

// untrustedFunctionsSQL lists the functions that PostgreSQL would call with the rights of whoever creates or fills a
// shard, and that are unsafe for a superuser. Index expressions run as the table's owner, and triggers are created after
// the copy. The query reads the expression trees, because pg_depend omits built-in functions. Among those, the
// functions that run queries or access files are volatile or not parallel safe.
const untrustedFunctionsSQL = `WITH expressions (catalog, object, tree) AS (
		SELECT 'pg_class'::regclass, conrelid, conbin FROM pg_constraint WHERE contype = 'c'
		UNION ALL SELECT 'pg_type'::regclass, contypid, conbin FROM pg_constraint WHERE contype = 'c'
		UNION ALL SELECT 'pg_class'::regclass, partrelid, partexprs FROM pg_partitioned_table
		UNION ALL SELECT 'pg_class'::regclass, adrelid, adbin FROM pg_attrdef
			JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> '')
	SELECT coalesce(string_agg(DISTINCT
		pg_describe_object(catalog, object, 0) || ' calls ' || p.oid::regprocedure, ', '), '')
	FROM expressions, regexp_matches(tree::text, ' :(?:op)?funcid (\d+)', 'g') id
		JOIN pg_proc p ON p.oid = id[1]::oid JOIN pg_authid owner ON owner.oid = proowner
	WHERE (catalog = 'pg_type'::regclass AND object <> 0 OR object IN (SELECT logicalrelid FROM pg_dist_partition))
		AND (NOT rolsuper OR pronamespace = 'pg_catalog'::regnamespace AND (provolatile = 'v' OR proparallel <> 's'))`

// checkTableFunctions returns an error if copying the distributed tables to another node would run an ordinary role's
// code. Citus makes such copies as the calling role, which is a superuser.
func checkTableFunctions(ctx context.Context, coordinator metadata.Querier) error {
	var calls string
	if err := coordinator.QueryRow(ctx, untrustedFunctionsSQL).Scan(&calls); err != nil || calls == "" {
		return metadata.Wrap(err, "checking the functions of distributed tables")
	}
	return fmt.Errorf("copying the tables would run untrusted functions as a superuser (%s): review each function "+
		`and make a superuser its owner; see "Functions in distributed tables" in docs/security.md`, calls)
}
