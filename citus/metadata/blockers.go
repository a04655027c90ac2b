package metadata

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/pgformat"
)

// Blocker is a transaction that holds a lock which Matriarch needs. It has the details that are required to terminate
// the transaction's session.
type Blocker struct {
	plan.LockHolder

	Began       time.Time `json:"-"`
	backend     string
	isMatriarch bool
	Session     Querier `json:"-"` // a session on the same server and database
}

// heldLocks is a query for the transactions that have been running for 100 ms and hold a lock. It ends with AND, and
// the caller appends a condition.
//
// A prepared transaction has no process. Its locks share the virtual transaction id of the session that prepared it,
// and only the lock on its own transaction id leads to its gid.
const heldLocks = `SELECT DISTINCT coalesce(a.datname, p.database, current_database())::text, coalesce(l.pid, 0),
		coalesce(p.gid, ''), coalesce(a.usename, p.owner, '')::text, coalesce(a.application_name, ''),
		coalesce(a.state, CASE WHEN p.gid IS NULL THEN 'active' ELSE 'prepared' END),
		upper(coalesce(substring(a.query FROM '^\s*(\w+)'), '')),
		coalesce(a.query ~* ('citus_(move|copy)_shard_placement|citus_split_shard|' ||
			'isolate_tenant|rebalance_table_shards|citus_drain_node|citus_schema_move'), false),
		coalesce(a.backend_type, ''),
		coalesce(a.usename IN (current_user, '` + pgformat.ManagerRole + `', '` + pgformat.ProbeRole + `')
			AND a.application_name LIKE 'matriarch%', false),
		coalesce(a.xact_start, p.prepared),
		extract(epoch FROM statement_timestamp() - coalesce(a.xact_start, p.prepared))::float8
	FROM pg_locks l LEFT JOIN pg_stat_activity a ON a.pid = l.pid
		LEFT JOIN (pg_locks x JOIN pg_prepared_xacts p ON x.locktype = 'transactionid' AND x.pid IS NULL
			AND x.transactionid = p.transaction)
			ON l.pid IS NULL AND x.virtualtransaction = l.virtualtransaction
	WHERE l.granted AND l.pid IS DISTINCT FROM pg_backend_pid()
		AND coalesce(a.xact_start, p.prepared) < statement_timestamp() - interval '100 ms' AND `

// ListLockHolders lists the transactions older than 100 ms that hold a lock which matches condition. The condition is
// SQL in which l is the row of pg_locks.
func ListLockHolders(ctx context.Context, q Querier, condition string, args ...any) ([]Blocker, error) {
	rows, _ := q.Query(ctx, heldLocks+condition, args...)
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (b Blocker, err error) {
		var age float64
		err = r.Scan(&b.Database, &b.Pid, &b.GID, &b.User, &b.App, &b.State, &b.Command, &b.Move,
			&b.backend, &b.isMatriarch, &b.Began, &age)
		b.Age = time.Duration(age * float64(time.Second))
		return b, err
	})
}

// locksOfWaiter is an SQL condition on the pg_locks row l. It selects the locks that block the session whose pid is $1.
const locksOfWaiter = `coalesce(l.pid, 0) = ANY (pg_blocking_pids($1::int)) AND EXISTS (
	SELECT FROM pg_locks w WHERE w.pid = $1::int AND NOT w.granted AND w.locktype = l.locktype
	AND (w.database, w.relation, w.page, w.tuple, w.virtualxid, w.transactionid, w.classid, w.objid, w.objsubid)
		IS NOT DISTINCT FROM
		(l.database, l.relation, l.page, l.tuple, l.virtualxid, l.transactionid, l.classid, l.objid, l.objsubid))`

// blockerCheckInterval is how often a slow session is checked for blockers. It must be shorter than lockTimeout.
const blockerCheckInterval = 500 * time.Millisecond

// FindMetadataLockers lists the user transactions whose locks block changes of pg_dist_node. It checks each primary in
// the map observed. The list explains a stalled metadata sync, because Citus' daemon waits for such transactions
// without logging anything. The callback openSession must return a session on a primary, and a function that releases
// the session.
func FindMetadataLockers(
	ctx context.Context, want plan.Wanted, observed map[fsm.GroupID]plan.Actual,
	openSession func(context.Context, plan.Endpoint) (Querier, func(), error),
) []plan.Finding {
	const ofRows = `l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND l.locktype = 'relation' AND l.relation = 'pg_catalog.pg_dist_node'::regclass
		AND l.mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')`
	var out []plan.Finding
	for _, g := range want.Groups() {
		if observed[g].Extension == "" {
			continue
		}
		q, end, err := openSession(ctx, want.PrimaryEndpoints()[g])
		if err != nil {
			continue // The next observation reports the error.
		}
		found, _ := ListLockHolders(ctx, q, ofRows)
		end()
		for _, b := range UserBlockers(found) {
			b.Group, b.Node = g, want.Primaries[g].Addr
			out = append(out, plan.Finding{Code: plan.RowsLocked, Holder: b.LockHolder})
		}
	}
	return out
}

// IsBackground reports whether the blocking session does background work that restarts by itself, so that Matriarch may
// terminate the session without the operator's consent. That applies to autovacuum workers, Citus' metadata sync
// daemon, Matriarch's own read-only sessions, and its client probe.
func (b Blocker) IsBackground() bool {
	return b.backend == "autovacuum worker" ||
		b.backend != "client backend" && b.App == "Citus Metadata Sync Daemon" ||
		b.isMatriarch && (b.App == appName+"0" || b.User == pgformat.ProbeRole)
}

// Terminate terminates the blocker's session unless it has moved on to another transaction, and reports whether it did.
// An autovacuum worker is only cancelled.
func (b Blocker) Terminate(ctx context.Context) (bool, error) {
	const session = `SELECT coalesce(bool_or(pg_terminate_backend(pid)), false) FROM pg_stat_activity
		WHERE pid = $1::int AND xact_start = $2`
	const vacuum = `SELECT coalesce(bool_or(pg_cancel_backend(pid)), false) FROM pg_stat_activity WHERE pid = $1::int
		AND xact_start = $2`
	const daemon = `SELECT coalesce(bool_or(pg_cancel_backend(pid) AND pg_terminate_backend(pid)), false)
		FROM pg_stat_activity WHERE pid = $1::int AND xact_start = $2`
	sql := session
	switch {
	case b.Pid == 0:
		return false, nil
	case b.backend == "autovacuum worker":
		sql = vacuum
	case b.IsBackground() && !b.isMatriarch:
		sql = daemon
	}
	var ended bool
	err := b.Session.QueryRow(ctx, sql, b.Pid, b.Began).Scan(&ended)
	return ended, Wrap(err, "could not terminate a blocking session in database %s of group %d at %s (pid %d)",
		b.Database, b.Group, b.Node, b.Pid)
}

// UserBlockers returns the blockers that are neither Matriarch's sessions nor background processes.
func UserBlockers(found []Blocker) []Blocker {
	return slices.DeleteFunc(slices.Clone(found), func(b Blocker) bool { return b.isMatriarch || b.IsBackground() })
}

// withBlockersInError runs f, which uses the connection c. If f fails after waiting for locks, the error names the
// blocking transactions and says how to end each of them.
func (d *Dialer) withBlockersInError(ctx context.Context, c *pgx.Conn, f func() error) error {
	seen := make(chan []Blocker, 1)
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		var found []Blocker
		// f may reach the blocked statement only later.
		for len(found) == 0 && poll.Sleep(ctx, blockerCheckInterval) {
			d.inspectBlockersOf(ctx, c, func(_ context.Context, b Blocker) { found = append(found, b) })
		}
		seen <- found
	}()
	err := f()
	cancel() // Do not wait for a server that does not answer.
	if err == nil {
		return nil
	}
	var list []string
	for _, b := range UserBlockers(<-seen) {
		list = append(list,
			plan.DescribeTransaction(b.LockHolder)+": "+plan.DescribeRemedy(b.LockHolder))
	}
	if len(list) == 0 {
		return err
	}
	return fmt.Errorf("blocked by %s: %w", message.Join(list, "; "), err)
}

// withBlockersTerminated runs f, which uses the connection c. It terminates each transaction that blocks f at one of
// the periodic checks, and passes it to d.OnTerminated.
func (d *Dialer) withBlockersTerminated(ctx context.Context, c *pgx.Conn, f func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for poll.Sleep(ctx, blockerCheckInterval) {
			// The end of f must not keep a termination from being reported.
			d.inspectBlockersOf(context.WithoutCancel(ctx), c, func(ctx context.Context, b Blocker) {
				if hasEnded, _ := b.Terminate(ctx); hasEnded && !b.IsBackground() && d.OnTerminated != nil {
					d.OnTerminated(b.LockHolder)
				}
			})
		}
	}()
	return f()
}

// inspectBlockersOf calls visit for each transaction that blocks c. It connects to the database postgres, because a
// lock on pg_dist_node blocks the first statement of every session in a Citus database.
func (d *Dialer) inspectBlockersOf(ctx context.Context, c *pgx.Conn, visit func(context.Context, Blocker)) {
	ctx, cancel := context.WithTimeout(ctx, d.Scale(ConnectTimeout))
	defer cancel()
	addr := plan.Addr{Host: c.Config().Host, Port: int(c.Config().Port)}
	o, err := d.Dial(ctx, 0, addr, "postgres", CancelGrace)
	if err != nil {
		return
	}
	defer pgxutil.Close(o)
	found, _ := ListLockHolders(ctx, o, locksOfWaiter, int64(c.PgConn().PID())) // It is nil after an error.
	for _, b := range found {
		b.Node, b.Session = addr, o
		visit(ctx, b)
	}
}
