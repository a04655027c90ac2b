package citus

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/fsm"
	"matriarch/internal/pgsql"
)

// supersededPrefix begins the host name of a row whose address dates from before a recovery. libpq takes the name for a
// socket directory, so a connection fails at once and no name server is asked.
const supersededPrefix = "/superseded/"

// InvalidateAddresses makes every row of pg_dist_node in the connected database unreachable, except the rows of the
// groups in keep. A group's first primary after a recovery does this before it opens, because its rows may name servers
// of the replaced cluster (decision 83). The leader then writes the addresses of the current incarnation.
//
// The former host stays readable in the new name, /superseded/NODEID/HOST. A database without Citus is left alone.
func InvalidateAddresses(ctx context.Context, conn *pgx.Conn, keep []fsm.GroupID) error {
	const update = `UPDATE pg_catalog.pg_dist_node SET nodename = $1::text || nodeid || '/' || nodename
		WHERE NOT starts_with(nodename, $1) AND groupid <> ALL($2::int[])`
	groups := make([]int, len(keep))
	for i, g := range keep {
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
		return fmt.Errorf("invalidate the addresses in pg_dist_node: %w", err)
	}
	return nil
}
