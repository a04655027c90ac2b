package pgmanager

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// keepsWALSQL tests whether pg_wal still has the segment that contains an LSN. It compares only segment numbers,
// because PostgreSQL removes segments regardless of their timeline. The segment of the current position need not exist
// before WAL is written to it.
const keepsWALSQL = `SELECT $1::pg_lsn >= pg_current_wal_lsn() OR EXISTS
	(SELECT FROM pg_ls_waldir() WHERE substr(name, 9) = substr(pg_walfile_name($1::pg_lsn + 1), 9))`

// KeepsWAL reports whether a remote primary still has its WAL from startLSN on. It fails if the server is a standby.
func KeepsWAL(ctx context.Context, s *host.Sessions, primary host.Upstream, startLSN fsm.LSN) (bool, error) {
	action := fmt.Sprintf("check whether %s still has the WAL starting at LSN %s", primary.Address(), startLSN)
	return queryValue[bool](ctx, s, primary, action, keepsWALSQL, startLSN.String())
}

// queryValue connects to a remote server and runs a query that returns one value. If the query fails, the error says
// "could not", followed by action.
func queryValue[T any](
	ctx context.Context, s *host.Sessions, server host.Upstream, action, sql string, args ...any,
) (value T, err error) {
	c, err := s.ConnectTo(ctx, server)
	if err != nil {
		return value, err
	}
	defer pgxutil.Close(c)
	err = c.QueryRow(ctx, sql, args...).Scan(&value)
	return value, errutil.Wrap(err, "could not %s", action)
}

// SwitchRemoteWAL advances the WAL of a remote primary with pg_switch_wal, unless that WAL has already reached lsn.
// This unblocks a standby that received an incomplete last record from the former primary, and so has more WAL bytes
// than the new primary. Such a standby does not resume streaming until the new primary's WAL passes the standby's
// position.
func SwitchRemoteWAL(ctx context.Context, s *host.Sessions, primary host.Upstream, lsn fsm.LSN) error {
	c, err := s.ConnectTo(ctx, primary)
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	_, err = c.Exec(ctx, "SELECT pg_switch_wal() WHERE pg_current_wal_lsn() < $1::pg_lsn", lsn.String())
	if err == nil {
		err = writeMark(ctx, c, "switch") // The new segment begins only with the next record.
	}
	return errutil.Wrap(err, "could not switch to a new WAL segment on %s", primary.Address())
}

// replicationProbeName is the application_name of the connections of ProbeReplication.
const replicationProbeName = "matriarch try"

// ProbeReplication opens a replication connection to the upstream server, as the local standby would. It returns the
// error message if the connection fails, or "" if the upstream accepts it.
func ProbeReplication(ctx context.Context, s *host.Sessions, upstream host.Upstream) string {
	cfg, err := s.ConnConfigAs(upstream,
		s.Host.ReplicationUser, s.Passwords().Replication, s.Host.TLSFilePaths().Replication)
	if err != nil {
		return err.Error()
	}
	cfg.RuntimeParams = map[string]string{host.ReplicationParam: "true", "application_name": replicationProbeName}
	c, err := pgconn.ConnectConfig(ctx, &cfg.Config)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Message
	}
	if err != nil {
		return err.Error()
	}
	_ = c.Close(ctx) // Only the login matters.
	return ""
}

// HasLibrary reports whether a shared library is installed in a directory of a server's dynamic_library_path. The
// argument name is the library's file name without ".so". The library is not loaded.
func HasLibrary(ctx context.Context, s *host.Sessions, server host.Upstream, name string) (bool, error) {
	const query = `SELECT EXISTS (
		SELECT FROM unnest(string_to_array(current_setting('dynamic_library_path'), ':')) AS directory,
			pg_config() AS build,
			pg_stat_file(replace(directory, '$libdir', build.setting) || '/' || $1 || '.so', true) AS file
		WHERE build.name = 'PKGLIBDIR' AND NOT file.isdir)`
	action := fmt.Sprintf("check whether library %s is installed on %s", name, server.Address())
	return queryValue[bool](ctx, s, server, action, query, name)
}

// HasDatabase reports whether a server has a database of the given name that allows connections.
func HasDatabase(ctx context.Context, s *host.Sessions, server host.Upstream, name string) (bool, error) {
	const query = "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1 AND datallowconn)"
	action := fmt.Sprintf("check whether database %s exists on %s", name, server.Address())
	return queryValue[bool](ctx, s, server, action, query, name)
}

// QuerySetting returns the value of a parameter on a server, or nil if the server has no such parameter.
func QuerySetting(ctx context.Context, s *host.Sessions, server host.Upstream, name string) (*string, error) {
	action := "read " + name + " on " + server.Address()
	return queryValue[*string](ctx, s, server, action, "SELECT current_setting($1, true)", name)
}

// UpstreamSlots describes the replication slots of a primary. A standby uses this information to keep its own copies of
// the slots up to date.
type UpstreamSlots struct {
	Slots []Slot
	// HasCatalogXmin means that the standby's own physical slot on the primary has a catalog_xmin. The primary then
	// retains the catalog rows that the standby's logical slots need.
	HasCatalogXmin bool
}

// QuerySlots returns the replication slots of a remote server. The result also says whether the physical slot named
// memberSlot has a catalog_xmin, which keeps VACUUM from removing catalog rows that a standby's logical slots need.
func QuerySlots(
	ctx context.Context, s *host.Sessions, upstream host.Upstream, memberSlot string,
) (UpstreamSlots, error) {
	var out UpstreamSlots
	c, err := s.ConnectTo(ctx, upstream, host.Quiet)
	if err != nil {
		return out, err
	}
	defer pgxutil.Close(c)
	err = c.QueryRow(ctx, `SELECT json_agg(json_build_object('name', l.slot_name, 'type', l.slot_type,
			'database', coalesce(l.database, ''), 'plugin', coalesce(l.plugin, ''), 'active', l.active,
			'temporary', l.temporary, 'wal', coalesce(l.wal_status, ''),
			'failover', coalesce((to_jsonb(l) ->> 'failover')::bool, false),
			'synced', coalesce((to_jsonb(l) ->> 'synced')::bool, false),
			'restart', coalesce((l.restart_lsn - '0/0'::pg_lsn)::int8, 0),
			'confirmed', coalesce((l.confirmed_flush_lsn - '0/0'::pg_lsn)::int8, 0),
			'catalog_xmin', coalesce(l.catalog_xmin::text::int8, 0))),
		coalesce(bool_or(l.slot_name = $1 AND l.catalog_xmin IS NOT NULL), false)
		FROM pg_replication_slots l`, memberSlot).Scan(&out.Slots, &out.HasCatalogXmin)
	return out, errutil.Wrap(err, "could not list the replication slots on %s", upstream.Address())
}
