package pgmanager

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
)

// keepsWALSQL looks for the segment by its number: PostgreSQL removes segments so, whatever their timeline. The byte at a position lies in the
// segment that ends behind it, which need not be there before something was written into it.
const keepsWALSQL = `SELECT $1::pg_lsn >= pg_current_wal_lsn() OR EXISTS
	(SELECT FROM pg_ls_waldir() WHERE substr(name, 9) = substr(pg_walfile_name($1::pg_lsn + 1), 9))`

// KeepsWAL asks the primary up whether it can still send its log from a position on. A standby is no answer.
func KeepsWAL(ctx context.Context, s *host.Sessions, up host.Upstream, from fsm.LSN) (kept bool, err error) {
	c, err := s.ConnectTo(ctx, up)
	if err != nil {
		return false, err
	}
	defer host.CloseConn(c)
	if err := c.QueryRow(ctx, keepsWALSQL, from.String()).Scan(&kept); err != nil {
		return false, fmt.Errorf("ask %s for its WAL from %s on: %w", up.Address(), from, err)
	}
	return kept, nil
}

// EndSegment has the primary up begin another segment of its log unless it has come to a position. A standby whose own log ends within a record that
// nobody has the rest of waits there, for as long as the primary has little to write.
func EndSegment(ctx context.Context, s *host.Sessions, up host.Upstream, at fsm.LSN) error {
	c, err := s.ConnectTo(ctx, up)
	if err != nil {
		return err
	}
	defer host.CloseConn(c)
	_, err = c.Exec(ctx, "SELECT pg_switch_wal() WHERE pg_current_wal_lsn() < $1::pg_lsn", at.String())
	if err == nil {
		err = writeMark(ctx, c) // the segment begins with what is written next
	}
	if err != nil {
		return fmt.Errorf("have %s begin another segment of its WAL: %w", up.Address(), err)
	}
	return nil
}

// replicationProbeName is the name of a link that ends as soon as it is there.
const replicationProbeName = "matriarch try"

// ProbeReplication asks the server up for a stream as this standby does, and says why it gets none; empty: it would.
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
	_ = c.Close(ctx) // it has said what it had to
	return ""
}

// HasLibrary reports whether a server has a shared library in a directory of its dynamic_library_path. The name has
// neither directory nor suffix. The library is not loaded.
func HasLibrary(ctx context.Context, s *host.Sessions, server host.Upstream, name string) (found bool, err error) {
	c, err := s.ConnectTo(ctx, server)
	if err != nil {
		return false, err
	}
	defer host.CloseConn(c)
	const query = `SELECT EXISTS (
		SELECT FROM unnest(string_to_array(current_setting('dynamic_library_path'), ':')) AS directory,
			pg_config() AS build,
			pg_stat_file(replace(directory, '$libdir', build.setting) || '/' || $1 || '.so', true) AS file
		WHERE build.name = 'PKGLIBDIR' AND NOT file.isdir)`
	if err := c.QueryRow(ctx, query, name).Scan(&found); err != nil {
		return false, fmt.Errorf("look for library %s on %s: %w", name, server.Address(), err)
	}
	return found, nil
}

// SlotSource is what a standby must know of its primary's slots.
type SlotSource struct {
	Slots []Slot
	// Feedback: the primary keeps catalog rows on behalf of the standby whose slot was asked for.
	Feedback bool
}

// QuerySlots asks another server for its slots, and what it keeps for the holder of the physical slot member.
func QuerySlots(ctx context.Context, s *host.Sessions, up host.Upstream, member string) (SlotSource, error) {
	var out SlotSource
	c, err := s.ConnectTo(ctx, up)
	if err != nil {
		return out, err
	}
	defer host.CloseConn(c)
	var text []byte
	err = c.QueryRow(ctx, `SELECT json_agg(json_build_object('name', l.slot_name, 'type', l.slot_type, 'database', coalesce(l.database, ''),
		'plugin', coalesce(l.plugin, ''), 'active', l.active, 'temporary', l.temporary, 'wal', coalesce(l.wal_status, ''),
		'failover', coalesce((to_jsonb(l) ->> 'failover')::bool, false),
		'restart', coalesce((l.restart_lsn - '0/0'::pg_lsn)::int8, 0), 'confirmed', coalesce((l.confirmed_flush_lsn - '0/0'::pg_lsn)::int8, 0),
		'catalog_xmin', coalesce(l.catalog_xmin::text::int8, 0))),
		coalesce(bool_or(l.slot_name = $1 AND l.catalog_xmin IS NOT NULL), false)
		FROM pg_replication_slots l`, member).Scan(&text, &out.Feedback)
	if err == nil {
		err = decode(text, &out.Slots)
	}
	if err != nil {
		return out, fmt.Errorf("ask %s for its slots: %w", up.Address(), err)
	}
	return out, nil
}
