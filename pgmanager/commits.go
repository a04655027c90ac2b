package pgmanager

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
)

// Commits reports how far the clients' commits have got. Concurrent callers share one query, and never use the
// monitoring session while the server accepts logins.
type Commits struct {
	sessions *host.Sessions
	queries  limit.Coalescer[commitsResult]

	databases limit.Semaphores // One caller at a time reads the commit records of a database.
	idle      sync.Map         // maps a database to the *idleSession that has last read them
}

// NewCommits returns the Commits of the server of the given sessions.
func NewCommits(sessions *host.Sessions) *Commits { return &Commits{sessions: sessions} }

// CommitState is a snapshot of the commits in progress.
type CommitState struct {
	AwaitingStandby, WritingWAL map[uint32]string // the transaction IDs, by process ID
	IsStandby                   bool
	// Flushed is the WAL position of the local disk, and Replicated that of the required synchronous standbys.
	Flushed, Replicated int64
	Prepared            []string // the IDs of the prepared transactions
	HidingWarnings      []uint32 // set only for ListHidingWarnings
}

type commitsResult struct {
	CommitState
	err error
}

// commitStateSQL reads no table or view, because any role could block it by queueing for a lock on one. Without
// synchronous standbys, a commit needs only the local disk.
const commitStateSQL = `WITH activity AS MATERIALIZED (
	SELECT pid, wait_event, backend_xid FROM pg_stat_get_activity(NULL))
SELECT json_build_object(
	'AwaitingStandby', (SELECT json_object_agg(pid, backend_xid) FROM activity WHERE wait_event = 'SyncRep'),
	'WritingWAL', (SELECT json_object_agg(pid, backend_xid) FROM activity
		WHERE backend_xid IS NOT NULL AND lower(wait_event) IN ('walwrite', 'walsync', 'walinitwrite', 'walinitsync')),
	'IsStandby', flushed IS NULL,
	'Flushed', flushed - '0/0',
	'Replicated', CASE WHEN names = '' THEN flushed ELSE (
		SELECT flush_lsn FROM pg_stat_get_wal_senders() WHERE sync_state IN ('sync', 'quorum')
		ORDER BY flush_lsn DESC NULLS LAST
		OFFSET coalesce(substring(names FROM '(?i)^\s*(?:any|first)?\s*(\d+)\s*\(')::int, 1) - 1 LIMIT 1) END - '0/0',
	'Prepared', ARRAY(SELECT gid FROM pg_prepared_xact()))
FROM current_setting('synchronous_standby_names') names,
	(SELECT CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END) wal (flushed)`

// hidingWarningsSQL reads the files, because the agent's own session overrides the server's setting.
const hidingWarningsSQL = `SELECT json_build_object('HidingWarnings', ARRAY(SELECT pid FROM pg_stat_get_activity(NULL) a
	WHERE (SELECT setting ~* '^(error|fatal|panic)$' FROM pg_show_all_file_settings()
		WHERE lower(name) = 'client_min_messages' ORDER BY seqno DESC LIMIT 1)
	OR EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) entry
		WHERE setdatabase IN (0, a.datid) AND setrole IN (0, a.usesysid)
		AND entry ~* '^client_min_messages=(error|fatal|panic)$')))`

func (c *Commits) query(ctx context.Context, sql string) (CommitState, error) {
	result, err := c.queries.Do(ctx, sql, func(ctx context.Context) (r commitsResult) {
		ctx, cancel := context.WithTimeout(ctx, host.ObserveTimeout)
		defer cancel()
		r.err = c.sessions.WithQuietConn(ctx, "read the state of commits", func(conn *pgx.Conn) error {
			return conn.QueryRow(ctx, sql).Scan(&r.CommitState)
		})
		return r
	})
	return result.CommitState, errors.Join(err, result.err)
}

// ReadState returns a snapshot that is newer than the call.
func (c *Commits) ReadState(ctx context.Context) (CommitState, error) {
	return c.query(ctx, commitStateSQL)
}

// ListHidingWarnings returns the backends for which a default of the server, role or database suppresses warnings.
func (c *Commits) ListHidingWarnings(ctx context.Context) ([]uint32, error) {
	state, err := c.query(ctx, hidingWarningsSQL)
	return state.HidingWarnings, err
}

// newestRecordsSQL orders by xmin, because the numbers within the IDs start again when the server restarts.
const newestRecordsSQL = `SELECT json_object_agg(groupid, gid) FROM (
	SELECT DISTINCT ON (groupid) groupid, gid FROM pg_catalog.pg_dist_transaction
	WHERE starts_with(gid, $1) AND NOT pg_is_in_recovery() ORDER BY groupid, age(xmin), gid) newest`

type idleSession struct{ conn *pgx.Conn }

// ListNewestRecords returns, for each group, the ID of the newest two-phase commit with the given prefix that Citus has
// recorded in a database. Its session stays open for a second, which is less than DROP DATABASE waits.
func (c *Commits) ListNewestRecords(
	ctx context.Context, database, prefix string,
) (records map[fsm.GroupID]string, _ error) {
	release, err := c.databases.Acquire(ctx, database, 1)
	if err != nil {
		return nil, err
	}
	defer release()
	var conn *pgx.Conn
	if idle, isFound := c.idle.LoadAndDelete(database); isFound {
		conn = idle.(*idleSession).conn
	} else {
		conn, err = c.sessions.ConnectToDatabase(ctx, database, host.Quiet)
	}
	if err != nil {
		return nil, err
	}
	var hasCitus bool
	err = conn.QueryRow(ctx, "SELECT to_regclass('pg_catalog.pg_dist_transaction') IS NOT NULL").Scan(&hasCitus)
	if err == nil && hasCitus {
		err = conn.QueryRow(ctx, newestRecordsSQL, prefix).Scan(&records)
	}
	if err != nil {
		pgxutil.Close(conn)
		return nil, err
	}
	idle := &idleSession{conn}
	c.idle.Store(database, idle)
	time.AfterFunc(time.Second, func() {
		if c.idle.CompareAndDelete(database, idle) {
			pgxutil.Close(conn)
		}
	})
	return records, nil
}

// AwaitReplication waits until no prepared transaction's ID has the given prefix, and the synchronous standbys have all
// commits up to that moment. It fails once that makes no progress. A standby has no commits of its own, so it is an
// error unless mayBeStandby is set.
func (c *Commits) AwaitReplication(ctx context.Context, preparedPrefix string, mayBeStandby bool) error {
	const interval, maxStall = 5 * time.Millisecond, 2 * time.Second
	var wanted, replicated int64
	advancedAt := time.Now()
	return poll.Until(ctx, interval, func() (bool, error) {
		state, err := c.ReadState(ctx)
		isAwaited := func(id string) bool { return strings.HasPrefix(id, preparedPrefix) }
		switch {
		case err != nil:
			return false, err
		case state.IsStandby && !mayBeStandby:
			return false, errors.New("the server is no longer a primary")
		case state.IsStandby:
			return true, nil
		case wanted == 0 && !slices.ContainsFunc(state.Prepared, isAwaited):
			wanted = state.Flushed
		}
		if wanted != 0 && state.Replicated > replicated {
			replicated, advancedAt = state.Replicated, time.Now()
		}
		if time.Since(advancedAt) > maxStall {
			return false, errors.New("a commit makes no progress")
		}
		return wanted != 0 && replicated >= wanted, nil
	})
}
