package pgmanager

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// Mark writes a small record into a primary's log, makes it durable here only, and returns a position at or behind it.
// Standbys answer it at once, which a barrier needs.
func (m *Manager) Mark(ctx context.Context) (lsn fsm.LSN, err error) {
	err = m.withConn(ctx, "mark the WAL", func(c *pgx.Conn) error {
		if err := writeMark(ctx, c); err != nil {
			return err
		}
		var text string
		if err := c.QueryRow(ctx, "SELECT pg_current_wal_lsn()::text").Scan(&text); err != nil {
			return err
		}
		lsn, err = fsm.ParseLSN(text)
		return err
	})
	return lsn, err
}

func writeMark(ctx context.Context, c *pgx.Conn) error {
	if _, err := c.Exec(ctx, "SET synchronous_commit = local"); err != nil {
		return err
	}
	_, err := c.Exec(ctx, "SELECT pg_logical_emit_message(true, 'matriarch', 'barrier')")
	return err
}

// The startup process is in no list of backends, so that pg_blocking_pids does not know it. Of those who read what the log removes, the oldest
// snapshots are in the way first; the others may not be at all, and a session without one is not.
const endBlocking = `WITH replay AS (
		SELECT pid, coalesce(wait_event_type, '') AS kind, coalesce(wait_event, '') AS event FROM pg_stat_activity WHERE backend_type = 'startup'),
	readers AS (
		SELECT pid, age(backend_xmin) AS age FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND backend_xmin IS NOT NULL AND pid <> pg_backend_pid()),
	blocking AS (
		SELECT h.pid FROM replay r JOIN pg_locks w ON w.pid = r.pid AND NOT w.granted
			JOIN pg_locks h ON h.granted AND h.pid <> w.pid
			AND (h.locktype, h.database, h.relation, h.classid, h.objid) IS NOT DISTINCT FROM (w.locktype, w.database, w.relation, w.classid, w.objid)
		UNION
		SELECT d.pid FROM replay r, readers d
		WHERE (r.event LIKE 'RecoveryConflict%' OR r.kind LIKE 'Buffer%') AND d.age = (SELECT max(age) FROM readers))
	SELECT count(pg_terminate_backend(pid)) FROM blocking WHERE pid <> pg_backend_pid()`

// FreeReplay lets a standby's replay go on: it is resumed where somebody paused it, and the sessions that are in its way now are ended. Others
// may be in the way of what follows.
func (m *Manager) FreeReplay(ctx context.Context) (ended int, err error) {
	err = m.withConn(ctx, "unblock replay", func(c *pgx.Conn) error {
		if _, err := c.Exec(ctx, "SELECT pg_wal_replay_resume() WHERE pg_is_in_recovery() AND pg_is_wal_replay_paused()"); err != nil {
			return err
		}
		if err := m.endDelay(ctx, c); err != nil {
			return err
		}
		return c.QueryRow(ctx, endBlocking).Scan(&ended)
	})
	return ended, err
}

// endDelay takes back what ALTER SYSTEM has set: it beats the settings with which a winner replays at once.
func (m *Manager) endDelay(ctx context.Context, c *pgx.Conn) error {
	rows, err := c.Query(ctx, `SELECT name FROM pg_settings WHERE sourcefile LIKE '%/postgresql.auto.conf'
		AND name IN ('recovery_min_apply_delay', 'max_standby_streaming_delay', 'max_standby_archive_delay')`)
	if err != nil {
		return err
	}
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(names) == 0 {
		return err
	}
	if err := m.reset(ctx, c, names, "they would hold up a promotion: set them again on the standby that should have them"); err != nil {
		return err
	}
	_, err = c.Exec(ctx, "SELECT pg_reload_conf()")
	return err
}

// CheckData reports why PostgreSQL would refuse the data directory, if there is one: owner, mode, version.
func (m *Manager) CheckData() error {
	empty, err := isEmpty(m.os, m.cfg.DataDir)
	if empty {
		return nil
	}
	return cmp.Or(m.checkDataDir(), err) // the first says more of a folder that is closed to PostgreSQL's account
}

// HasData reports whether the data directory holds a database cluster.
func (m *Manager) HasData() bool {
	return m.exists(m.cfg.DataDir+"/PG_VERSION") && m.exists(m.cfg.DataDir+"/global/pg_control")
}
