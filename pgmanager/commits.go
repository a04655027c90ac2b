package pgmanager

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/limit"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
)

// Commits reports how far the clients' commits have got. Concurrent callers share one query, and never use the
// monitoring session while the server accepts logins.
type Commits struct {
	sessions *host.Sessions
	queries  limit.Coalescer[commitsResult]
}

// NewCommits returns the Commits of the server of the given sessions.
func NewCommits(sessions *host.Sessions) *Commits { return &Commits{sessions: sessions} }

// CommitState is a snapshot of the commits in progress.
type CommitState struct {
	AwaitingStandby, WritingWAL []uint32 // process IDs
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
	'AwaitingStandby', ARRAY(SELECT pid FROM activity WHERE wait_event = 'SyncRep'),
	'WritingWAL', ARRAY(SELECT pid FROM activity WHERE backend_xid IS NOT NULL AND wait_event ILIKE 'wal%'),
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
