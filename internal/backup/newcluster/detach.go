package newcluster

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// CopyResult describes a finished restore of another cluster's backup.
type CopyResult struct {
	Superuser string         // the superuser role that Matriarch used in the original cluster
	Databases []string       // the databases that Matriarch managed in the original cluster
	Topology  citus.Topology // nil if no database has Citus
	Notes     []string       // what was changed, for the operator
	// UnchangedServers lists the foreign servers that may still connect to production.
	UnchangedServers []string

	group       fsm.GroupID
	lockedRoles []string // see Copier.LockedRoles
}

func (x *CopyResult) addNote(what string, names []string) {
	if len(names) > 0 {
		x.Notes = append(x.Notes, what+": "+message.ListAll(names))
	}
}

const (
	superuserSQL = `SELECT rolname FROM pg_roles WHERE oid = 10 ` +
		`OR rolsuper AND rolname <> $1 AND ` + pgformat.IsOwnRoleSQL + ` ORDER BY oid DESC LIMIT 1`

	// pg_subscription is a shared catalog, so this also covers databases that allow no connections. The connection
	// string is replaced too, because even DROP SUBSCRIPTION could use it to drop slots of the original cluster. From
	// PostgreSQL 19, the string is null if the subscription names a foreign server.
	detachSubscriptionsSQL = `UPDATE pg_subscription SET subenabled = false, subslotname = NULL, ` +
		`subconninfo = 'host=' || $1 WHERE subconninfo IS DISTINCT FROM 'host=' || $1 RETURNING subname::text`

	// The former host name gets a prefix, so it stays readable. An empty hostaddr overrides that of a service file.
	detachServersSQL = `UPDATE pg_foreign_server SET srvoptions = ` +
		`ARRAY(SELECT o FROM unnest(srvoptions) o WHERE o !~ '^host(addr)?=')
			|| ('host=' || $1 || coalesce((SELECT replace(min(split_part(o, '=', 2)), ',', ',' || $1) ` +
		`FROM unnest(srvoptions) o WHERE o ~ '^host(addr)?=.'), ''))
			|| ARRAY(SELECT 'hostaddr=' FROM unnest(srvoptions) o WHERE o ~ '^service=')
		FROM pg_foreign_data_wrapper w WHERE w.oid = srvfdw AND fdwname IN ('postgres_fdw', 'dblink_fdw') ` +
		`RETURNING srvname::text`

	unchangedServersSQL = `SELECT srvname::text FROM pg_foreign_server ` +
		`WHERE NOT EXISTS (SELECT FROM unnest(srvoptions) o WHERE starts_with(o, 'host=' || $1))`
)

// detach edits one restored database, so that it no longer connects to the servers that the original database used:
// Citus nodes, the publishers of subscriptions, and foreign servers.
func (x *CopyResult) detach(ctx context.Context, c *pgx.Conn) error {
	db := c.Config().Database
	if err := c.QueryRow(ctx, superuserSQL, pgformat.ManagerRole).Scan(&x.Superuser); err != nil {
		return fmt.Errorf("could not find the superuser role: %w", err)
	}
	l, roles, err := citus.Detach(ctx, c, x.Superuser)
	if err != nil {
		return err
	}
	x.addNote("roles of database "+db+" that need 'matriarch citus set-password ROLE' once all groups have joined",
		roles)
	if l != nil {
		if len(l.Workers) > 0 && l.Group != x.group {
			return message.Errorf("this backup contains group %d, not group %d:"+
				"\nHINT: check the name given to --from-backup", l.Group, x.group)
		}
		if x.Topology == nil {
			x.Topology = citus.Topology{}
		}
		x.Topology[db] = *l
	}
	for _, step := range []struct{ sql, what string }{
		{detachSubscriptionsSQL, "subscriptions disabled and detached from their slots and publishers"},
		{detachServersSQL, "foreign servers of database " + db + " whose host was replaced by an unreachable name"},
		{
			unchangedServersSQL,
			"foreign servers of database " + db + " that are unchanged and may still connect to production systems",
		},
	} {
		rows, _ := c.Query(ctx, step.sql, citus.DetachedHostPrefix)
		names, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if err != nil {
			return fmt.Errorf("could not detach subscriptions and foreign servers: %w", err)
		}
		x.addNote(step.what, names)
		if step.sql == unchangedServersSQL {
			x.UnchangedServers = append(x.UnchangedServers, names...)
		}
	}
	if db != host.MaintenanceDB {
		return nil
	}
	_, err = c.Exec(ctx, "UPDATE pg_authid SET rolpassword = NULL WHERE rolname = ANY ($1::text[])", x.lockedRoles)
	if err != nil {
		return fmt.Errorf("could not remove the backup's passwords: %w", err)
	}
	return x.readServerFacts(ctx, c)
}

// readServerFacts reads the time of the last replayed transaction, and the databases that Matriarch managed.
func (x *CopyResult) readServerFacts(ctx context.Context, c *pgx.Conn) error {
	var listed bool
	var last []string
	err := c.QueryRow(ctx,
		"SELECT to_regclass('matriarch.databases') IS NOT NULL AND "+pgformat.SchemaObstacleSQL+" IS NULL, "+
			"array_remove(ARRAY[pg_last_xact_replay_timestamp()::text], NULL)").Scan(&listed, &last)
	x.addNote("last restored transaction", last)
	if err != nil || !listed {
		return err
	}
	return c.QueryRow(ctx,
		"SELECT array_agg(name ORDER BY made) FROM matriarch.databases JOIN pg_database ON datname = name").
		Scan(&x.Databases)
}
