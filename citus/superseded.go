package citus

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/fsm"
	"matriarch/internal/pgsql"
)

// supersededPrefix begins the host name in a pg_dist_node row whose address dates from before a recovery of the control
// plane. libpq takes such a name for a socket directory, so a connection fails at once and without a DNS query.
const supersededPrefix = "/superseded/"

// InvalidateAddresses makes every address in pg_dist_node of the connected database unreachable, except in the rows of
// keepGroups. A group's first primary after a recovery of the control plane does this before it accepts clients,
// because its rows may name servers of the replaced cluster (decision record 83). The leader then writes the current
// addresses.
//
// The former host stays readable in the new name, /superseded/NODEID/HOST. A database without Citus is not changed.
func InvalidateAddresses(ctx context.Context, conn *pgx.Conn, keepGroups []fsm.GroupID) error {
	const update = `UPDATE pg_catalog.pg_dist_node SET nodename = $1::text || nodeid || '/' || nodename
		WHERE NOT starts_with(nodename, $1) AND groupid <> ALL($2::int[])`
	groups := make([]int, len(keepGroups))
	for i, g := range keepGroups {
		groups[i] = int(g)
	}
	err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{AccessMode: pgx.ReadWrite}, func(tx pgx.Tx) error {
		// The lock keeps Citus' daemon from copying the old rows to workers.
		if err := metadata.LockRows(ctx, tx); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, update, supersededPrefix, groups)
		return err
	})
	const undefinedTable = "42P01"
	if err != nil && pgsql.State(err) != undefinedTable {
		return fmt.Errorf("could not invalidate the addresses in pg_dist_node: %w", err)
	}
	return nil
}
