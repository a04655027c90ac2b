package citus

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

// The functions in this file work on one database of a restored server that has not loaded Citus and connects to no
// other server. They do nothing if Citus is not installed.

const hasCitusSQL = "SELECT to_regclass('pg_catalog.pg_dist_node') IS NOT NULL"

const cancelShardMovesSQL = `DO $$
	DECLARE sub name;
	BEGIN
		IF to_regclass('pg_catalog.pg_dist_background_job') IS NULL THEN RETURN; END IF;
		UPDATE pg_dist_background_task SET status = 'cancelled', pid = NULL, message = 'cancelled by a restore'
			WHERE status IN ('blocked', 'runnable', 'running', 'cancelling');
		UPDATE pg_dist_background_job SET state = 'cancelled', finished_at = now()
			WHERE state IN ('scheduled', 'running', 'cancelling', 'failing');
		FOR sub IN SELECT subname FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid
			WHERE datname = current_database() AND subname ~ '^citus_shard_(move|split)_subscription_' LOOP
			EXECUTE format('ALTER SUBSCRIPTION %1$I DISABLE; ALTER SUBSCRIPTION %1$I SET (slot_name = NONE)', sub);
		END LOOP;
	END $$`

// AfterRestore cancels, in a restored database, the shard moves that were running at the restored point in time. They
// cannot continue, because no backup contains their replication slots. Citus itself drops the partly copied shards that
// pg_dist_cleanup lists.
func AfterRestore(ctx context.Context, c *pgx.Conn) error {
	if _, err := c.Exec(ctx, cancelShardMovesSQL); err != nil {
		return fmt.Errorf("could not cancel the shard moves that the restore interrupted: %w", err)
	}
	return nil
}

// Readdress writes the addresses of the new primaries into pg_dist_node of a restored database, before a client or
// Citus' daemon can use the old addresses. It deletes the rows of standbys, which the leader registers again. It
// returns an error if the restored data has a group that is missing from the map primaries.
func Readdress(ctx context.Context, c *pgx.Conn, primaries map[fsm.GroupID]plan.Addr) error {
	var installed bool
	if err := c.QueryRow(ctx, hasCitusSQL).Scan(&installed); err != nil || !installed {
		return err
	}
	rows, _ := c.Query(ctx, "SELECT groupid FROM pg_dist_node WHERE noderole = 'primary'")
	groups, err := pgx.CollectRows(rows, pgx.RowTo[fsm.GroupID])
	if err != nil {
		return fmt.Errorf("could not read pg_dist_node: %w", err)
	}
	b := &pgx.Batch{}
	b.Queue(`DELETE FROM pg_dist_poolinfo
		WHERE nodeid IN (SELECT nodeid FROM pg_dist_node WHERE noderole <> 'primary')`)
	b.Queue("DELETE FROM pg_dist_node WHERE noderole <> 'primary'")
	b.Queue("UPDATE pg_dist_node SET nodename = 'restoring-' || nodeid") // Groups may have swapped addresses.
	for _, g := range groups {
		to, ok := primaries[g]
		if !ok {
			return message.Errorf("group %d existed at the restore target time but has since been removed:"+
				"\nHINT: choose a later target, or create a new cluster with 'matriarch bootstrap --from-backup'", g)
		}
		b.Queue("UPDATE pg_dist_node SET nodename = $2, nodeport = $3 WHERE groupid = $1", int(g), to.Host, to.Port)
	}
	return metadata.Wrap(c.SendBatch(ctx, b).Close(), "could not update pg_dist_node")
}

// DetachedHostPrefix begins the unreachable host names that replace the original cluster's addresses in a restored
// pg_dist_node. libpq takes such a name for a socket directory, so a connection fails at once and without a DNS query.
const DetachedHostPrefix = "/detached/"

// DetachSQL keeps a copy of a database from connecting to the original's Citus nodes and poolers, and cancels its shard
// moves. It keeps the stored passwords. The new cluster counts its terms in matriarch.conductor from 1.
const DetachSQL = `DO $$ BEGIN
	IF to_regclass('pg_catalog.pg_dist_node') IS NULL THEN RETURN; END IF;
	SET LOCAL session_replication_role = replica;
	DELETE FROM pg_dist_poolinfo;
	DELETE FROM pg_dist_node WHERE noderole <> 'primary';
	UPDATE pg_dist_node SET nodename = '` + DetachedHostPrefix + `' || groupid, nodeport = 1;
	IF to_regclass('matriarch.conductor') IS NOT NULL AND ` + pgformat.SchemaObstacleSQL + ` IS NULL THEN
		DELETE FROM matriarch.conductor;
	END IF;
END $$; ` + cancelShardMovesSQL

// Detach isolates a restored database from the cluster that was backed up, so that Citus cannot connect to that
// cluster's servers. It replaces the addresses in pg_dist_node with unreachable names, and deletes the stored
// passwords. The Raft leader writes real addresses later, as groups join the new cluster.
//
// Detach returns the groups that the metadata listed before the change, or nil if Citus is not installed. It also
// returns the roles, other than Matriarch's and superuser, whose passwords the operator must store again.
func Detach(ctx context.Context, c *pgx.Conn, superuser string) (l *Layout, roles []string, err error) {
	var installed bool
	if err := c.QueryRow(ctx, hasCitusSQL).Scan(&installed); err != nil || !installed {
		return nil, nil, err
	}
	if err := c.QueryRow(ctx, LayoutSQL).Scan(&l); err != nil {
		return nil, nil, fmt.Errorf("could not read pg_dist_node: %w", err)
	}
	err = c.QueryRow(ctx, `SELECT array_agg(rolname::text ORDER BY rolname) FROM pg_roles
		WHERE rolname <> $1 AND NOT `+pgformat.IsOwnRoleSQL+` AND rolname IN (SELECT rolename FROM pg_dist_authinfo)`,
		superuser).Scan(&roles)
	if err != nil {
		return nil, nil, fmt.Errorf("could not read pg_dist_authinfo: %w", err)
	}
	if _, err := c.Exec(ctx, "DELETE FROM pg_dist_authinfo; "+DetachSQL); err != nil {
		return nil, nil, fmt.Errorf("could not remove the source cluster from Citus' metadata: %w", err)
	}
	return l, roles, nil
}

// FinishTransactions commits or rolls back the distributed transactions that a running copy's server has coordinated,
// and that were prepared at the restore target. Unlike the other functions in this file, it needs Citus to be loaded.
func FinishTransactions(ctx context.Context, c *pgx.Conn) error {
	_, err := c.Exec(ctx, `DO $$ BEGIN
		IF to_regclass('pg_catalog.pg_dist_transaction') IS NULL THEN RETURN; END IF;
		PERFORM recover_prepared_transactions();
	END $$`)
	return metadata.Wrap(err, "could not finish the distributed transactions")
}
