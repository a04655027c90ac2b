package pgmanager

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// keepsWALSQL looks for a segment by its number, because PostgreSQL removes segments regardless of their timeline. The
// segment of the current position need not exist before WAL is written to it.
const keepsWALSQL = `SELECT $1::pg_lsn >= pg_current_wal_lsn() OR EXISTS
	(SELECT FROM pg_ls_waldir() WHERE substr(name, 9) = substr(pg_walfile_name($1::pg_lsn + 1), 9))`

// KeepsWAL asks the primary up whether it still has its WAL from a position on. It fails if up is a standby.
func KeepsWAL(ctx context.Context, s *host.Sessions, up host.Upstream, from fsm.LSN) (kept bool, err error) {
	c, err := s.ConnectTo(ctx, up)
	if err != nil {
		return false, err
	}
	defer pgsql.Close(c)
	err = c.QueryRow(ctx, keepsWALSQL, from.String()).Scan(&kept)
	return kept, errutil.Wrap(err, "ask %s for its WAL from %s on", up.Address(), from)
}

// EndSegment makes the primary up switch to a new WAL segment unless it has reached the position at. A standby whose
// WAL ends within a record that the primary never had waits there until the primary's WAL passes that position.
func EndSegment(ctx context.Context, s *host.Sessions, up host.Upstream, at fsm.LSN) error {
	c, err := s.ConnectTo(ctx, up)
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	_, err = c.Exec(ctx, "SELECT pg_switch_wal() WHERE pg_current_wal_lsn() < $1::pg_lsn", at.String())
	if err == nil {
		err = writeMark(ctx, c) // The new segment begins only with the next record.
	}
	return errutil.Wrap(err, "have %s begin another segment of its WAL", up.Address())
}

// replicationProbeName is the application_name of the connections of ProbeReplication.
const replicationProbeName = "matriarch try"

// ProbeReplication opens a replication connection to up, as this standby would. It returns the reason for a refusal, or
// "" if up accepts the connection.
func ProbeReplication(ctx context.Context, s *host.Sessions, up host.Upstream) string {
	cfg, err := s.ConnConfigAs(up, s.Host.ReplicationUser, s.Passwords().Replication, s.Host.TLSFilePaths().Replication)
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

// HasLibrary reports whether a server has a shared library in a directory of its dynamic_library_path. The name has
// neither directory nor suffix. The library is not loaded.
func HasLibrary(ctx context.Context, s *host.Sessions, server host.Upstream, name string) (found bool, err error) {
	c, err := s.ConnectTo(ctx, server)
	if err != nil {
		return false, err
	}
	defer pgsql.Close(c)
	const query = `SELECT EXISTS (
		SELECT FROM unnest(string_to_array(current_setting('dynamic_library_path'), ':')) AS directory,
			pg_config() AS build,
			pg_stat_file(replace(directory, '$libdir', build.setting) || '/' || $1 || '.so', true) AS file
		WHERE build.name = 'PKGLIBDIR' AND NOT file.isdir)`
	err = c.QueryRow(ctx, query, name).Scan(&found)
	return found, errutil.Wrap(err, "look for library %s on %s", name, server.Address())
}

// SlotSource is what a standby must know of its primary's slots.
type SlotSource struct {
	Slots []Slot
	// Feedback means that the primary retains catalog rows for the standby whose slot was named.
	Feedback bool
}

// QuerySlots returns the slots of another server, and whether it retains catalog rows for the physical slot member.
func QuerySlots(ctx context.Context, s *host.Sessions, up host.Upstream, member string) (SlotSource, error) {
	var out SlotSource
	c, err := s.ConnectTo(ctx, up)
	if err != nil {
		return out, err
	}
	defer pgsql.Close(c)
	err = c.QueryRow(ctx, `SELECT json_agg(json_build_object('name', l.slot_name, 'type', l.slot_type,
			'database', coalesce(l.database, ''), 'plugin', coalesce(l.plugin, ''), 'active', l.active,
			'temporary', l.temporary, 'wal', coalesce(l.wal_status, ''),
			'failover', coalesce((to_jsonb(l) ->> 'failover')::bool, false),
			'restart', coalesce((l.restart_lsn - '0/0'::pg_lsn)::int8, 0),
			'confirmed', coalesce((l.confirmed_flush_lsn - '0/0'::pg_lsn)::int8, 0),
			'catalog_xmin', coalesce(l.catalog_xmin::text::int8, 0))),
		coalesce(bool_or(l.slot_name = $1 AND l.catalog_xmin IS NOT NULL), false)
		FROM pg_replication_slots l`, member).Scan(&out.Slots, &out.Feedback)
	return out, errutil.Wrap(err, "ask %s for its slots", up.Address())
}
