package pgmanager

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/poll"
)

// LockHolder is a session that works under an advisory lock, as a migration tool does.
type LockHolder struct {
	PID      int    `json:"pid"`
	User     string `json:"user"`
	Database string `json:"database"`
	Key      string `json:"key"`
}

// lockHoldersSQL omits Citus' own advisory locks, which have other values of objsubid. The limit for idleness is a
// little below a second, so that a leader of a job queue counts as idle although it polls once a second.
const lockHoldersSQL = `SELECT pid, coalesce(usename, ''), coalesce(datname, ''),
		concat_ws(' ', classid, objid, objsubid)
	FROM pg_locks JOIN pg_stat_activity USING (pid)
	WHERE locktype = 'advisory' AND objsubid IN (1, 2) AND granted AND backend_type = 'client backend'
		AND NOT starts_with(application_name, 'matriarch')
		AND (state <> 'idle' OR state_change > now() - interval '0.8 s')
	ORDER BY pid`

// lockHoldersInterval is the time between two looks at the advisory locks.
const lockHoldersInterval = 100 * time.Millisecond

// AwaitLockHolders waits until each session that works under an advisory lock has released it or has fallen idle. It
// returns the sessions that have done neither within limit. Locks that are taken meanwhile do not count, because an
// application may take short ones all the time.
func (s *Server) AwaitLockHolders(ctx context.Context, limit time.Duration) ([]LockHolder, error) {
	holders, err := s.listLockHolders(ctx)
	for began := time.Now(); err == nil && len(holders) > 0 && time.Since(began) < limit; {
		poll.Sleep(ctx, lockHoldersInterval)
		var current []LockHolder
		current, err = s.listLockHolders(ctx)
		isCurrent := map[LockHolder]bool{}
		for _, h := range current {
			isCurrent[h] = true
		}
		holders = slices.DeleteFunc(holders, func(h LockHolder) bool { return !isCurrent[h] })
	}
	return slices.CompactFunc(holders, func(a, b LockHolder) bool { return a.PID == b.PID }), err
}

func (s *Server) listLockHolders(ctx context.Context) (holders []LockHolder, err error) {
	err = s.sessions.WithQuietConn(ctx, "look for advisory locks", func(c *pgx.Conn) error {
		rows, _ := c.Query(ctx, lockHoldersSQL) // CollectRows returns the error.
		holders, err = pgx.CollectRows(rows, pgx.RowToStructByPos[LockHolder])
		return err
	})
	return holders, err
}
