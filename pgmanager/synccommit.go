package pgmanager

import (
	"context"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
)

// countStandbysSQL counts the synchronous standbys that have flushed WAL beyond the position in matriarch.commit_lsn.
const countStandbysSQL = `SELECT count(*) FROM pg_stat_get_wal_senders()
	WHERE sync_priority > 0 AND flush_lsn > current_setting('matriarch.commit_lsn')::pg_lsn`

// testCommitSQL commits, and then counts the standbys that have the commit. The count must follow before they can catch
// up, so it needs no round trip, and its first run fills the session's caches.
const testCommitSQL = `SELECT set_config('matriarch.commit_lsn', pg_current_wal_insert_lsn()::text, false);
	` + countStandbysSQL + `; ` + writeSQL + `; ` + countStandbysSQL

// TransactionsPerCommitTest is the number of transaction IDs that DetectEarlyCommits uses if commits wait: one for the
// commit, and one for its savepoint.
const TransactionsPerCommitTest = 2

// DetectEarlyCommits reports whether synchronous commits return before the required number of standbys has them. A true
// result is certain, but a false one is not, because the standbys can be faster than the test. If commits do wait, it
// makes one commit, and waits as long as a client would.
func (s *Server) DetectEarlyCommits(ctx context.Context, required int) (bool, error) {
	// A single commit proves nothing, because a standby can disconnect just after it has acknowledged the commit.
	const earlyCommitsForProof = 3
	c, err := s.sessions.Connect(ctx, host.Quiet, func(cfg *pgx.ConnConfig) {
		cfg.RuntimeParams["synchronous_commit"] = "on"
	})
	if err != nil {
		return false, err
	}
	defer pgxutil.Close(c)
	for range earlyCommitsForProof {
		delete(c.PgConn().CustomData(), host.WarnedKey)
		results, err := c.PgConn().Exec(ctx, testCommitSQL).ReadAll()
		if err != nil {
			return false, fmt.Errorf("could not make a test commit: %w", err)
		}
		wasCancelled := c.PgConn().CustomData()[host.WarnedKey] != nil
		standbys, err := strconv.Atoi(string(results[len(results)-1].Rows[0][0]))
		if err != nil || wasCancelled || standbys >= required {
			return false, err
		}
	}
	return true, nil
}
