package pgmanager

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// faultSignsSQL returns a text that changes with a reload, with a change of a role or a database, and with each
// transaction that fails. It returns no row while a lock may block logins, or few connections are left. It returns none
// on PostgreSQL 14 either, where reading the statistics costs as much as a login. The shared catalogs have the OID 0.
const faultSignsSQL = `SELECT concat_ws(' ', pg_conf_load_time(),
		pg_stat_get_db_tuples_inserted(0) + pg_stat_get_db_tuples_updated(0) + pg_stat_get_db_tuples_deleted(0),
		(SELECT sum(pg_stat_get_db_xact_rollback(oid)) FROM pg_database))
	WHERE current_setting('server_version_num')::int >= 150000
		AND NOT EXISTS (SELECT FROM pg_lock_status()
			WHERE mode = 'AccessExclusiveLock' AND relation < 16384
				OR classid = 1262 AND mode IN ('AccessExclusiveLock', 'ShareLock'))
		AND (SELECT count(*) FROM pg_stat_get_backend_idset()) < current_setting('max_connections')::int
			- current_setting('superuser_reserved_connections')::int
			- coalesce(current_setting('reserved_connections', true)::int, 0)`

// ReadFaultSigns returns a text that stays the same while nothing suggests that clients have begun to fail. The text is
// empty if something does so now. ReadFaultSigns uses the cached session, so it normally needs no login.
func (p *ClientProbe) ReadFaultSigns(ctx context.Context) (signs string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_ = p.sessions.WithQuietConn(ctx, "look for signs of a fault", func(c *pgx.Conn) error { // An error is a sign.
		return c.QueryRow(ctx, faultSignsSQL).Scan(&signs)
	})
	return signs
}
