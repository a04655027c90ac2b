package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
)

// Server runs the SQL statements that a promotion and routine maintenance need on the running PostgreSQL server.
type Server struct {
	host     *host.Host
	state    *host.StateStore
	sessions *host.Sessions
	wal      *pgwal.Dir
	unlogged *unlogged.Relations
	applier  *settings.Applier
	monitor  *Monitor
	roles    *Roles
}

// ErrNotConfirmed means that a commit is on the local disk, but was not confirmed by the synchronous standbys.
var ErrNotConfirmed = errors.New("the synchronous standbys have not acknowledged the commit")

// ErrNoTransactionIDs means that PostgreSQL refuses to assign transaction IDs, in order to prevent a wraparound.
var ErrNoTransactionIDs = errors.New("PostgreSQL cannot assign transaction IDs")

// programLimitExceeded is the SQLSTATE with which PostgreSQL refuses a transaction ID. The small logical messages of
// this file can exceed no other limit.
const programLimitExceeded = "54000"

// AwaitPromotion waits until PostgreSQL removes standby.signal, which is one of the last steps of a promotion, or until
// the timeout. It polls the file because SQL queries would slow the promotion down.
func (s *Server) AwaitPromotion(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_ = poll.Until(ctx, pollInterval, func() (bool, error) { return !s.host.HasStandbySignal(), nil })
}

// PromotionPoint returns the timeline that the last promotion created, the parent timeline, and the LSN at which the
// two diverge. The parent is 0 if the server was never promoted. It returns an error unless o shows a reachable
// primary.
func (s *Server) PromotionPoint(o Observation) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	defer errutil.WrapResult(&err, "could not determine the LSN at which PostgreSQL was promoted")
	switch {
	case !o.Reachable:
		return 0, 0, 0, fmt.Errorf("PostgreSQL is not responding: %s", o.Reason)
	case o.InRecovery:
		return 0, 0, 0, errors.New("PostgreSQL is still a standby")
	}
	h, err := s.wal.ReadHistory(o.Timeline)
	if err != nil {
		return 0, 0, 0, err
	}
	p, ok := h.Parent()
	if !ok && o.Timeline > 1 {
		return 0, 0, 0, fmt.Errorf("pg_wal has no history file for timeline %d", o.Timeline)
	}
	return o.Timeline, p.Timeline, p.End, nil
}

// FirstCommit runs the first synchronous commit of a new primary. Before the commit, it records in the node's local
// state that the current timeline belongs to the given epoch. Recording this at promotion would not be enough, because
// a primary that Matriarch took over while it was running is never promoted.
//
// FirstCommit waits for the synchronous standbys until ctx ends. If the wait is interrupted after the local commit, the
// error wraps ErrNotConfirmed. If the server cannot commit at all, the error wraps ErrNoTransactionIDs, and the
// timeline has been recorded.
func (s *Server) FirstCommit(ctx context.Context, epoch fsm.Epoch) (err error) {
	defer errutil.WrapResult(&err, "the first commit after the promotion (epoch %s) failed", epoch)
	c, release, err := s.sessions.Borrow(ctx)
	if err != nil {
		return err
	}
	defer func() { release(err) }()
	var timeline fsm.Timeline
	if err := c.QueryRow(ctx, "SELECT "+host.CurrentTimelineSQL).Scan(&timeline); err != nil {
		return err
	}
	if err := s.state.SetLineage(map[fsm.Timeline]fsm.Epoch{timeline: epoch}); err != nil {
		return err
	}
	tx, err := c.Begin(ctx)
	if err != nil {
		return err
	}
	const mark = `SELECT pg_logical_emit_message(true, 'matriarch', $1::text),
		set_config('synchronous_commit', 'on', true), set_config('application_name', 'matriarch first commit', true)`
	if _, err := tx.Exec(ctx, mark, epoch.String()); err != nil {
		if pgxutil.State(err) == programLimitExceeded {
			err = fmt.Errorf("%w: %w", ErrNoTransactionIDs, err)
		}
		return errors.Join(err, tx.Rollback(ctx))
	}
	delete(c.PgConn().CustomData(), host.WarnedKey) // A session may begin with a warning, such as one about collations.
	err = tx.Commit(ctx)
	// An interrupted wait still commits, and PostgreSQL only sends a warning.
	if ctx.Err() != nil || (err == nil && c.PgConn().CustomData()[host.WarnedKey] != nil) {
		return fmt.Errorf("%w: %w", ErrNotConfirmed, errors.Join(err, context.Cause(ctx)))
	}
	return err
}

// ArmSynchronousCommit blocks until a reloaded synchronous_standby_names applies to every commit. Backends wait for
// standbys only after the checkpointer process has seen the new value. The method therefore runs CHECKPOINT, because
// the checkpointer handles a pending reload before each checkpoint. The command runs in a new session: once the
// postmaster accepts a new connection, it has already forwarded the reload signal to the checkpointer.
func (s *Server) ArmSynchronousCommit(ctx context.Context) error {
	c, err := s.sessions.Connect(ctx)
	if err == nil {
		defer pgxutil.Close(c)
		_, err = c.Exec(ctx, "CHECKPOINT")
	}
	return errutil.Wrap(err, "could not enable synchronous replication")
}

// pollInterval is how often the completion of a promotion step is checked. It is short because clients are waiting.
const pollInterval = 2 * time.Millisecond

// MarkWAL commits a small WAL record on a primary without waiting for standbys, and returns an LSN at or after the
// record. Standbys acknowledge new WAL at once, so a caller can promptly see which standbys have reached that LSN.
//
// If the server cannot assign transaction IDs, the WAL writer flushes the record later, and the LSN may precede the
// record. The LSN still includes all WAL that was flushed before the call, and hence every acknowledged commit.
func (s *Server) MarkWAL(ctx context.Context) (lsn fsm.LSN, err error) {
	err = s.sessions.WithConn(ctx, "write a marker record to the WAL", func(c *pgx.Conn) error {
		if err := writeMark(ctx, c, "barrier"); err != nil {
			return err
		}
		return c.QueryRow(ctx, "SELECT (pg_current_wal_lsn() - '0/0')::int8").Scan(&lsn)
	})
	return lsn, err
}

// writeMark writes a logical message to the WAL. It prefers a transactional message, because PostgreSQL flushes the
// WAL immediately only for a commit that has a transaction ID.
func writeMark(ctx context.Context, c *pgx.Conn, content string) error {
	if _, err := c.Exec(ctx, "SET synchronous_commit = local"); err != nil {
		return err
	}
	const emit = "SELECT pg_logical_emit_message($1, 'matriarch', $2::text)"
	_, err := c.Exec(ctx, emit, true, content)
	if pgxutil.State(err) == programLimitExceeded {
		_, err = c.Exec(ctx, emit, false, content)
	}
	return err
}

// endBlockingSQL terminates the sessions that block WAL replay. It reads pg_locks, because pg_blocking_pids does not
// work for the startup process. In a snapshot conflict only the oldest snapshots are certain to block replay, so only
// their sessions are terminated.
const endBlockingSQL = `WITH replay AS (
		SELECT pid, coalesce(wait_event_type, '') AS kind, coalesce(wait_event, '') AS event FROM pg_stat_activity
			WHERE backend_type = 'startup'),
	readers AS (
		SELECT pid, age(backend_xmin) AS age FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND backend_xmin IS NOT NULL AND pid <> pg_backend_pid()),
	blocking AS (
		SELECT h.pid FROM replay r JOIN pg_locks w ON w.pid = r.pid AND NOT w.granted
			JOIN pg_locks h ON h.granted AND h.pid <> w.pid
			AND (h.locktype, h.database, h.relation, h.classid, h.objid)
				IS NOT DISTINCT FROM (w.locktype, w.database, w.relation, w.classid, w.objid)
		UNION
		SELECT d.pid FROM replay r, readers d
		WHERE (r.event LIKE 'RecoveryConflict%' OR r.kind LIKE 'Buffer%') AND d.age = (SELECT max(age) FROM readers))
	SELECT count(pg_terminate_backend(pid)) FROM blocking WHERE pid <> pg_backend_pid()`

// UnblockReplay resumes paused WAL replay, resets replay delays that were set with ALTER SYSTEM, and terminates the
// sessions that currently block replay. It returns the number of terminated sessions. Other sessions may block replay
// later.
func (s *Server) UnblockReplay(ctx context.Context) (terminated int, err error) {
	err = s.sessions.WithConn(ctx, "unblock WAL replay", func(c *pgx.Conn) error {
		const resume = "SELECT pg_wal_replay_resume() WHERE pg_is_in_recovery() AND pg_is_wal_replay_paused()"
		if _, err := c.Exec(ctx, resume); err != nil {
			return err
		}
		if err := s.resetReplayDelay(ctx, c); err != nil {
			return err
		}
		return c.QueryRow(ctx, endBlockingSQL).Scan(&terminated)
	})
	return terminated, err
}

// resetReplayDelay removes recovery_min_apply_delay and the max_standby_*_delay parameters from postgresql.auto.conf.
// They would override Matriarch's values on the standby that won an election, and delay its promotion.
func (s *Server) resetReplayDelay(ctx context.Context, c *pgx.Conn) error {
	rows, _ := c.Query(ctx, `SELECT name FROM pg_settings WHERE sourcefile LIKE '%/postgresql.auto.conf'
		AND name IN ('recovery_min_apply_delay', 'max_standby_streaming_delay', 'max_standby_archive_delay')`)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(names) == 0 {
		return err
	}
	if err := settings.ResetParameters(ctx, s.host, c, names,
		"these parameters would delay the promotion; set them again on the standby that needs them"); err != nil {
		return err
	}
	_, err = c.Exec(ctx, "SELECT pg_reload_conf()")
	return err
}

// IsArchiveCommandStale reports whether the server archives WAL, but its archive_command does not name the backup tool.
func (s *Server) IsArchiveCommandStale(ctx context.Context, tool string) (isStale bool, err error) {
	const sql = "SELECT current_setting('archive_mode') <> 'off' AND strpos(current_setting('archive_command'), $1) = 0"
	err = s.sessions.WithQuietConn(ctx, "read archive_command", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, sql, tool).Scan(&isStale)
	})
	return isStale, err
}

// SwitchWAL commits a transaction, switches to a new WAL segment, and returns the timeline and end of the old segment.
// Once the old segment is archived, that commit proves that a point-in-time restore can reach the time of the call.
// A server that cannot assign transaction IDs switches segments without a commit.
func (s *Server) SwitchWAL(ctx context.Context) (tl fsm.Timeline, endLSN fsm.LSN, err error) {
	err = s.sessions.WithConn(ctx, "switch to a new WAL segment", func(c *pgx.Conn) error {
		if err := writeMark(ctx, c, "restore"); err != nil {
			return err
		}
		// The first 32 bits of a segment's name are its timeline.
		return c.QueryRow(ctx, `SELECT ('x' || pg_walfile_name(at))::bit(32)::int8, (at - '0/0')::int8
			FROM pg_switch_wal() at`).Scan(&tl, &endLSN)
	})
	return tl, endLSN, err
}

// ReinstateUnlogged puts the saved contents of unlogged relations back before a promotion, if the contents are still
// valid. They were saved before the server was started as a standby, because recovery empties unlogged relations.
func (s *Server) ReinstateUnlogged(ctx context.Context) error {
	return s.unlogged.Reinstate(func() (bool, fsm.LSN, error) {
		o := s.monitor.Observe(ctx)
		if !o.Reachable {
			return false, 0, fmt.Errorf("PostgreSQL is not responding: %s", o.Reason)
		}
		return o.InRecovery, o.ReplayLSN, nil
	})
}

// HasActiveClients reports whether a session other than Matriarch's is in a transaction, or was within the last second.
func (s *Server) HasActiveClients(ctx context.Context) (isInUse bool, err error) {
	const sql = `SELECT count(*) > 0 FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND NOT starts_with(application_name, 'matriarch')
			AND (xact_start IS NOT NULL OR state_change > now() - interval '1 s')`
	if _, isRunning := s.host.Postmaster.Running(); !isRunning {
		return false, nil
	}
	err = s.sessions.WithQuietConn(ctx, "look for active clients", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, sql).Scan(&isInUse)
	})
	return isInUse, err
}
