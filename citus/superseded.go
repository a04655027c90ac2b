package citus

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
)

// supersededPrefix begins the host name in a pg_dist_node row whose address dates from before a recovery of the control
// plane. libpq takes such a name for a socket directory, so a connection fails at once and without a DNS query.
const supersededPrefix = "/superseded/"

// InvalidateAddresses replaces the host names in pg_dist_node of the connected database with unreachable names, except
// in the rows of keepGroups. After a disaster recovery ("matriarch recover"), the rows may still name servers of the
// old cluster, to which Citus must not send queries (decision record 11). The first primary of each group therefore
// calls InvalidateAddresses before it accepts clients. The Raft leader then writes the current addresses.
//
// The new name has the form /superseded/NODEID/HOST, where HOST is the old name. A database without Citus is not
// changed.
func InvalidateAddresses(ctx context.Context, conn *pgx.Conn, keepGroups []fsm.GroupID) error {
	const update = `UPDATE pg_catalog.pg_dist_node SET nodename = $1::text || nodeid || '/' || nodename
		WHERE NOT starts_with(nodename, $1) AND groupid <> ALL($2::int[])`
	err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{AccessMode: pgx.ReadWrite}, func(tx pgx.Tx) error {
		// The lock keeps Citus' daemon from copying the old rows to workers.
		if err := metadata.LockRows(ctx, tx); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, update, supersededPrefix, groupNumbers(keepGroups))
		return err
	})
	const undefinedTable = "42P01"
	if err != nil && pgxutil.State(err) != undefinedTable {
		return fmt.Errorf("could not invalidate the addresses in pg_dist_node: %w", err)
	}
	return nil
}
