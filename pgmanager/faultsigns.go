package pgmanager

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/host"
)

// faultSignsSQL returns a text that changes with a reload, with a change of a role or a database, and with each
// transaction that fails. It returns no row while a lock may block logins, or few connections are left. It returns none
// on PostgreSQL 14 either, where reading the statistics costs as much as a login. The shared catalogs have the OID 0.
//
// Its parameter is true with Citus. A slow statement may then be waiting for a connection to another node, so there is
// no row either. The second column lists the processes that have completed their start.
const faultSignsSQL = `WITH activity AS MATERIALIZED (
		SELECT pid, backend_type = 'client backend' AS is_client, state, query_start FROM pg_stat_get_activity(NULL))
	SELECT concat_ws(' ', pg_conf_load_time(),
		pg_stat_get_db_tuples_inserted(0) + pg_stat_get_db_tuples_updated(0) + pg_stat_get_db_tuples_deleted(0),
		(SELECT sum(pg_stat_get_db_xact_rollback(oid)) FROM pg_database)),
		ARRAY(SELECT pid FROM activity WHERE NOT is_client OR state <> 'starting')
	WHERE current_setting('server_version_num')::int >= 150000
		AND NOT EXISTS (SELECT FROM pg_lock_status()
			WHERE mode = 'AccessExclusiveLock' AND relation < 16384
				OR classid = 1262 AND mode IN ('AccessExclusiveLock', 'ShareLock'))
		AND NOT EXISTS (SELECT FROM activity
			WHERE $1 AND is_client AND state = 'active' AND query_start < now() - interval '500 ms')
		AND (SELECT count(*) FROM activity) < current_setting('max_connections')::int
			- current_setting('superuser_reserved_connections')::int
			- coalesce(current_setting('reserved_connections', true)::int, 0)`

// ReadFaultSigns returns a text that stays the same while nothing suggests that clients have begun to fail. The text is
// empty if something does so now. ReadFaultSigns uses the cached session, so it normally needs no login.
func (p *ClientProbe) ReadFaultSigns(ctx context.Context) (signs string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	children, err := host.ListChildIDs(p.host.Postmaster.LastPID())
	if err != nil {
		return ""
	}
	var started []int
	err = p.sessions.WithPeriodicConn(ctx, "look for signs of a fault", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, faultSignsSQL, p.host.Citus).Scan(&signs, &started)
	})
	slices.Sort(started)
	if err != nil || slices.ContainsFunc(children, func(pid int) bool {
		_, hasStarted := slices.BinarySearch(started, pid)
		return !hasStarted && isSlowLogin(pid)
	}) {
		return ""
	}
	return signs
}

// isSlowLogin reports whether a child of the postmaster that has not completed a login has been trying for slowLogin.
// A child keeps the postmaster's title until it has read the startup packet. The logger and some background workers
// never log in.
func isSlowLogin(pid int) bool {
	title := host.ReadProcessTitle(pid)
	if strings.HasPrefix(title, "postgres: ") && !sessionTitle.MatchString(title) {
		return false
	}
	child, isAlive := host.ReadProcess(pid)
	return isAlive && child.Age() >= slowLogin
}
