package citus

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
)

// supersededPrefix begins the host name in a pg_dist_node row whose address may be outdated. libpq takes such a name
// for a socket directory, so a connection fails at once and without a DNS query.
const supersededPrefix = "/superseded/"

// invalidationLockTimeout is the time after which an attempt fails, so that 'matriarch status' shows the reason.
const invalidationLockTimeout = 5 * time.Second

// InvalidateAddresses replaces the host names in pg_dist_node of the connected database with unreachable names, in the
// rows for which isOutdated returns true. A new primary calls it before it accepts clients, if those rows
// may name servers to which Citus must not send their queries. The Raft leader then writes the current addresses.
//
// The new name has the form /superseded/NODEID/HOST, where HOST is the old name. A database without Citus is not
// changed.
func InvalidateAddresses(ctx context.Context, conn *pgx.Conn, isOutdated func(fsm.GroupID, plan.Addr) bool) error {
	const list = `SELECT nodeid, groupid, nodename, nodeport FROM pg_catalog.pg_dist_node
		WHERE NOT starts_with(nodename, $1)`
	const update = `UPDATE pg_catalog.pg_dist_node SET nodename = $1::text || nodeid || '/' || nodename
		WHERE NOT starts_with(nodename, $1) AND nodeid = ANY($2::int[])`
	err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{AccessMode: pgx.ReadWrite}, func(tx pgx.Tx) error {
		var outdated []int
		var row plan.Row
		rows, _ := tx.Query(ctx, list, supersededPrefix)
		_, err := pgx.ForEachRow(rows, []any{&row.NodeID, &row.Group, &row.Addr.Host, &row.Addr.Port}, func() error {
			if isOutdated(row.Group, row.Addr) {
				outdated = append(outdated, row.NodeID)
			}
			return nil
		})
		if err != nil || len(outdated) == 0 {
			return err
		}
		// The lock keeps Citus' daemon from copying the old rows to workers.
		lockCtx, cancel := context.WithTimeout(ctx, invalidationLockTimeout)
		defer cancel()
		if err := metadata.LockRows(lockCtx, tx); err != nil {
			return message.Errorf("%w;\nHINT: a transaction in pg_prepared_xacts may hold a lock on that table", err)
		}
		_, err = tx.Exec(ctx, update, supersededPrefix, outdated)
		return err
	})
	const undefinedTable = "42P01"
	if err != nil && pgxutil.State(err) != undefinedTable {
		return fmt.Errorf("could not invalidate the addresses in pg_dist_node: %w", err)
	}
	return nil
}
