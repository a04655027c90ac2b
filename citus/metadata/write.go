package metadata

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
)

// appName begins the application_name of every session; the Raft term follows.
const appName = "matriarch conductor term="

// ErrNewerTerm means that a leader of a higher Raft term has written to the database. That leader belongs to this
// cluster, or to the cluster from whose backup the database was restored.
var ErrNewerTerm = errors.New("this node may no longer update the Citus metadata: a newer Raft leader has taken over " +
	"the Citus metadata")

// ErrRowChanged means that a pg_dist_node row changed after it was read. The next reconciliation reads the row again.
var ErrRowChanged = errors.New("the pg_dist_node row was changed concurrently")

// EndOlderSessions terminates the sessions that leaders of lower Raft terms have left on a server, and returns the
// number of these sessions. It spares the sessions with term 0, which only read and belong to no leader.
func EndOlderSessions(ctx context.Context, q Querier, term uint64) (int, error) {
	const end = `SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
		WHERE application_name LIKE $1 || '%' AND substr(application_name, length($1) + 1) ~ '^[0-9]{1,18}$'
		AND substr(application_name, length($1) + 1)::bigint BETWEEN 1 AND $2::bigint - 1
		AND pid <> pg_backend_pid()`
	var n int
	err := q.QueryRow(ctx, end, appName, int64(term)).Scan(&n)
	return n, Wrap(err, "terminating the sessions of former Raft leaders")
}

// ClaimTerm fences off former Raft leaders by writing the caller's term into the one-row table matriarch.conductor. It
// returns ErrNewerTerm if the table already has a higher term. The row stays locked until the transaction ends, so only
// one leader writes at a time.
func ClaimTerm(ctx context.Context, tx pgx.Tx, term uint64) error {
	b := &pgx.Batch{}
	queueTermClaim(b, term)
	return tx.SendBatch(ctx, b).Close()
}

func queueTermClaim(b *pgx.Batch, term uint64) {
	const upsert = `INSERT INTO matriarch.conductor AS c (term) VALUES ($1)
		ON CONFLICT (one) DO UPDATE SET term = excluded.term, at = now() WHERE c.term <= excluded.term`
	queue(b, "checking schema matriarch", nil, pgformat.GuardSchemaSQL)
	queue(b, fmt.Sprintf("recording Raft term %d in the database", term), func(n int64) error {
		if n == 0 {
			return ErrNewerTerm
		}
		return nil
	}, upsert, int64(term))
}

// queue adds a statement to a batch. A batch costs one round trip, which matters when clients are waiting on a busy
// host. Errors of the statement are prefixed with description. If checkRows is not nil, it receives the number of
// affected rows.
func queue(b *pgx.Batch, description string, checkRows func(rows int64) error, sql string, args ...any) {
	b.Queue(sql, args...).Fn = func(br pgx.BatchResults) error {
		tag, err := br.Exec()
		if err == nil && checkRows != nil {
			err = checkRows(tag.RowsAffected())
		}
		return Wrap(err, "%s", description)
	}
}

// Apply executes changes of the Citus metadata in the transaction tx, as one batch. It does not support the steps
// CreateExtension and RecoverPrepared, and returns an error for them.
//
// The argument force matters when a node's address changes. If force is true, Citus waits one second and then
// terminates the sessions that hold locks on the node's shards, which are typically stuck waiting for the old server.
// Pass false while a switchover pauses all clients: no session has such locks then, and Citus need not start a
// background worker.
func Apply(ctx context.Context, tx pgx.Tx, force bool, steps ...plan.Step) error {
	if len(steps) == 0 {
		return nil
	}
	b := &pgx.Batch{}
	if slices.ContainsFunc(steps, changesAddress) {
		queue(b, "disabling version checks", nil, skipVersionChecksSQL)
	}
	force = force && slices.ContainsFunc(steps, func(s plan.Step) bool { _, ok := s.(plan.UpdateNode); return ok })
	if force {
		queue(b, "locking shards", nil, "SAVEPOINT before_lock")
		if err := queueShardLocks(ctx, tx, b, steps); err != nil {
			return err
		}
		// citus_update_node would wait for this lock, and could deadlock with DDL. Both savepoints have the same name
		// on purpose: ROLLBACK TO returns to the latest one that was reached, so it undoes only the step that failed.
		// If the shards were locked, they stay locked.
		queue(b, "locking pg_dist_node", nil, "SAVEPOINT before_lock")
		queue(b, "locking pg_dist_node", nil, ChangeMembers.statement(nodeTable)+" NOWAIT")
	}
	for _, s := range steps {
		if err := queueStep(b, s, force); err != nil {
			return err
		}
	}
	if err := tx.SendBatch(ctx, b).Close(); !force || pgxutil.State(err) != lockNotAvailable {
		return err
	}
	// A session could not be terminated, or is running DDL. The other sessions need the new address anyway, so update
	// the rows directly.
	if _, err := tx.Exec(ctx, "ROLLBACK TO SAVEPOINT before_lock", pgx.QueryExecModeSimpleProtocol); err != nil {
		return err
	}
	return Apply(ctx, tx, false, plan.AsRowUpdates(slices.Clone(steps))...)
}

// skipVersionChecksSQL lets a transaction change or lock pg_dist_node although the versions of Citus differ on the
// server. A change of primary must work then, because an upgrade consists of such changes.
const skipVersionChecksSQL = "SET LOCAL citus.enable_version_checks = off"

func changesAddress(step plan.Step) bool {
	switch step.(type) {
	case plan.UpdateNode, plan.UpdateRow:
		return true
	}
	return false
}

// lockNotAvailable is the SQLSTATE of a lock timeout.
const lockNotAvailable = "55P03"

// lockCooldownMillis is how long Citus waits before it terminates the sessions that block a forced change.
const lockCooldownMillis = 1000

// queueShardLocks adds statements to the batch that lock the shards of each primary whose address is about to change.
// This avoids a deadlock that would stall all clients for deadlock_timeout: citus_update_node locks pg_dist_node first
// and the shards second, but a write to a reference table uses the opposite order. It does nothing before Citus 12.1.
func queueShardLocks(ctx context.Context, tx pgx.Tx, b *pgx.Batch, steps []plan.Step) error {
	var nodes []int
	for _, s := range steps {
		if u, ok := s.(plan.UpdateNode); ok {
			nodes = append(nodes, u.NodeID)
		}
	}
	var can bool
	const look = "SELECT to_regproc('pg_catalog.citus_pause_node_within_txn') IS NOT NULL"
	if err := tx.QueryRow(ctx, look).Scan(&can); err != nil || !can {
		return err
	}
	const pause = `SELECT citus_pause_node_within_txn(nodeid, true, $2::int) FROM pg_dist_node
		WHERE nodeid = ANY($1::int[]) AND noderole = 'primary'`
	queue(b, "locking shards", nil, "SET LOCAL lock_timeout = '2s'")
	queue(b, "locking shards", nil, pause, nodes, lockCooldownMillis)
	return nil
}

// avoidWakingDaemon is a statement that works around a crash in Citus 13.2 and 14.0 (SetLatch in
// TriggerNodeMetadataSync). The server crashes if a commit wakes the maintenance daemon while none is running, for
// example just after a promotion. In that situation the statement marks the workers as not synchronized in advance, so
// that the commit wakes no daemon. When the daemon starts, it synchronizes the marked workers.
const avoidWakingDaemon = `UPDATE pg_dist_node SET metadatasynced = false WHERE metadatasynced AND hasmetadata
	AND groupid > 0 AND NOT EXISTS
	(SELECT FROM pg_stat_activity WHERE application_name = 'Citus Maintenance Daemon'
		AND backend_type <> 'client backend' AND datname = current_database())`

// UnmarkSQL resets the noderack of group $1 if it is $2.
const UnmarkSQL = "UPDATE pg_dist_node SET noderack = DEFAULT WHERE groupid = $1::int AND noderack = $2"

func queueStep(b *pgx.Batch, step plan.Step, force bool) error {
	what := step.Difference().String()
	switch s := step.(type) {
	case plan.UpdateNode:
		const update = `SELECT citus_update_node(nodeid, $4, $5::int, $7, $6::int) FROM pg_dist_node
			WHERE nodeid = $1::int AND nodename = $2 AND nodeport = $3::int`
		queue(b, what, nil, "SET LOCAL lock_timeout = '2s'")
		queue(b, what, nil, avoidWakingDaemon)
		queue(b, what, expectOneRow, update,
			s.NodeID, s.From.Host, s.From.Port, s.To.Host, s.To.Port, lockCooldownMillis, force)
	case plan.UpdateRow: // The coordinator's daemon may have just updated the row.
		const update = `UPDATE pg_dist_node SET nodename = $4, nodeport = $5::int WHERE nodeid = $1::int
			AND nodename = $2 AND nodeport = $3::int`
		const there = `SELECT FROM pg_dist_node WHERE nodeid = $1::int AND nodename = $2 AND nodeport = $3::int`
		queue(b, what, nil, update, s.NodeID, s.From.Host, s.From.Port, s.To.Host, s.To.Port)
		queue(b, what, expectOneRow, there, s.NodeID, s.To.Host, s.To.Port)
	case plan.CopyRow:
		const insert = `INSERT INTO pg_dist_node (nodeid, groupid, nodename, nodeport, noderack, noderole, nodecluster,
			isactive, hasmetadata, metadatasynced, shouldhaveshards)
			VALUES ($1::int, $2::int, $3, $4::int, $5, $6::noderole, $7::name, $8, $9, $10, $11)`
		r := s.Row
		queue(b, what, expectOneRow, insert, r.NodeID, int(r.Group), r.Addr.Host, r.Addr.Port, r.Rack,
			r.Role, r.Cluster, r.Active, r.HasMetadata, r.Synced, r.TakesShards)
	case plan.DropRow:
		const remove = `DELETE FROM pg_dist_node WHERE nodeid = $1::int AND nodename = $2 AND nodeport = $3::int`
		queue(b, what, expectOneRow, remove, s.Row.NodeID, s.Row.Addr.Host, s.Row.Addr.Port)
	case plan.SetCoordinatorHost:
		queue(b, what, nil, "SELECT citus_set_coordinator_host($1, $2::int)", s.Addr.Host, s.Addr.Port)
	case plan.AddNode:
		queue(b, what, nil, "SELECT citus_add_node($1, $2::int, $3::int)", s.Addr.Host, s.Addr.Port, int(s.Group))
		if s.AwaitsStandbys {
			const disallow = "SELECT citus_set_node_property($1, $2::int, 'shouldhaveshards', false)"
			const mark = "UPDATE pg_dist_node SET noderack = $3 WHERE nodename = $1 AND nodeport = $2::int"
			queue(b, what, nil, disallow, s.Addr.Host, s.Addr.Port)
			queue(b, what, expectOneRow, mark, s.Addr.Host, s.Addr.Port, plan.RackAwaitsStandbys)
		}
	case plan.AllowShards: // A drain may have removed the mark since the row was read.
		const allow = `SELECT citus_set_node_property(nodename, nodeport, 'shouldhaveshards', true) FROM pg_dist_node
			WHERE groupid = $1::int AND noderack = $2`
		queue(b, what, nil, allow, int(s.Row.Group), plan.RackAwaitsStandbys)
		queue(b, what, nil, UnmarkSQL, int(s.Row.Group), plan.RackAwaitsStandbys)
	case plan.AdvanceGroupSequence:
		const advance = "SELECT setval('pg_dist_groupid_seq', $1::int) FROM pg_dist_groupid_seq WHERE last_value <= $1"
		queue(b, what, nil, advance, int(s.Highest))
	case plan.RecordSequenceBlocks:
		queueSequenceBlocks(b, s)
	case plan.AddSecondary:
		const add = "SELECT citus_add_node($1, $2::int, $3::int, 'secondary', $4::name)"
		queue(b, what, nil, add, s.Addr.Host, s.Addr.Port, int(s.Group), s.NodeCluster)
	case plan.ActivateNode:
		queue(b, what, nil, "SELECT citus_activate_node($1, $2::int)", s.Row.Addr.Host, s.Row.Addr.Port)
	case plan.FixRow:
		const fix = `UPDATE pg_dist_node SET groupid = $4::int, noderole = $5::noderole, nodecluster = $6::name,
			isactive = $7, hasmetadata = $8, metadatasynced = $9
			WHERE nodeid = $1::int AND nodename = $2 AND nodeport = $3::int`
		r := s.Row
		queue(b, what, expectOneRow, fix, r.NodeID, r.Addr.Host, r.Addr.Port,
			int(r.Group), r.Role, r.Cluster, r.Active, r.HasMetadata, r.Synced)
	case plan.SetPool:
		const set = `INSERT INTO pg_dist_poolinfo (nodeid, poolinfo) VALUES ($1::int, $2)
			ON CONFLICT (nodeid) DO UPDATE SET poolinfo = excluded.poolinfo`
		queue(b, what, nil, set, s.NodeID, s.Info)
	case plan.DropPool:
		queue(b, what, nil, "DELETE FROM pg_dist_poolinfo WHERE nodeid = $1::int", s.NodeID)
	case plan.RemoveNode:
		queue(b, what, nil, "SELECT citus_remove_node($1, $2::int)", s.Row.Addr.Host, s.Row.Addr.Port)
	default:
		return fmt.Errorf("%s: internal error: unknown metadata step type %T", what, step)
	}
	return nil
}

func expectOneRow(rows int64) error {
	if rows != 1 {
		return ErrRowChanged
	}
	return nil
}

func queueSequenceBlocks(b *pgx.Batch, s plan.RecordSequenceBlocks) {
	const upsert = `INSERT INTO matriarch.sequence_blocks AS b
		SELECT $1::int, sequence, block FROM unnest($2::text[], $3::int[]) used (name, block),
			LATERAL (SELECT CASE name WHEN '' THEN 0::regclass ELSE to_regclass(name) END) known (sequence)
		WHERE sequence IS NOT NULL AND block > ALL (
			SELECT last_used FROM matriarch.sequence_blocks g WHERE g.groupid = $1::int AND g.sequence::oid = 0)
		ON CONFLICT (groupid, sequence) DO UPDATE SET last_used = greatest(b.last_used, excluded.last_used)`
	names := slices.Sorted(maps.Keys(s.Blocks))
	blocks := make([]int, len(names))
	for i, name := range names {
		blocks[i] = s.Blocks[name]
	}
	queue(b, s.Difference().String(), nil, upsert, int(s.Group), names, blocks)
}

// Write runs f in a transaction that has locked pg_dist_node. It returns ErrNewerTerm if a leader of a higher Raft term
// than the session's has written to the database. After a lock wait, the error names the blocking transactions.
//
// The caller must set changesMembers if f adds, activates or removes a node, or sets one of its properties. Write then
// takes the lock that Citus needs for that, and the commit waits for synchronous standbys. Address changes need no
// durability, because every reconciliation derives the addresses from the replicated state again.
func (d *Dialer) Write(ctx context.Context, s *Session, changesMembers bool, f func(pgx.Tx) error) error {
	mode := ChangeRows
	if changesMembers {
		mode = ChangeMembers
	}
	return d.Transact(ctx, s, mode, Requested, f)
}

// Transact runs f in a transaction that has locked pg_dist_node in the given mode, and during which no other leader can
// write metadata. It returns ErrNewerTerm if a leader of a higher Raft term than the session's has written to the
// database. The error of routine work is a *BusyError if a long transaction is in the way.
func (d *Dialer) Transact(ctx context.Context, s *Session, mode LockMode, urgency Urgency, f func(pgx.Tx) error) error {
	run := func() error { return d.transaction(ctx, s, mode, urgency, f) }
	switch urgency {
	case Urgent:
		// A prepared transaction cannot be terminated, so the error must name it.
		return d.withBlockersInError(ctx, s.Conn, func() error { return d.withBlockersTerminated(ctx, s.Conn, run) })
	case Requested:
		return d.withBlockersInError(ctx, s.Conn, run)
	default:
		return run()
	}
}

// transaction runs f in a transaction that has locked pg_dist_node and recorded the session's Raft term, and commits.
func (d *Dialer) transaction(
	ctx context.Context, s *Session, mode LockMode, urgency Urgency, f func(pgx.Tx) error,
) error {
	if err := pgxutil.ResumeLogging(ctx, s.Conn); err != nil {
		return fmt.Errorf("starting a transaction: %w", err)
	}
	tx, err := s.Begin(ctx)
	if err != nil {
		return fmt.Errorf("starting a transaction: %w", err)
	}
	defer func() { // Roll back even if ctx has ended, because the session is reused.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.Scale(CancelGrace))
		defer cancel()
		_ = tx.Rollback(ctx)
	}()
	if s.Fresh {
		// The lock must be the first statement: a query wakes the maintenance daemon, which must find pg_dist_node
		// locked. If a former leader holds the lock, its session is terminated next.
		_ = tryLock(ctx, tx, mode.statement(nodeTable)+" NOWAIT")
		if _, err := EndOlderSessions(ctx, tx, s.Term); err != nil {
			return err
		}
	}
	if err := lockNodes(ctx, tx, mode, urgency); err != nil {
		return fmt.Errorf("locking pg_dist_node: %w", err)
	}
	level := "local"
	if mode == ChangeMembers {
		level = "on"
	}
	b := &pgx.Batch{}
	queueTermClaim(b, s.Term)
	queue(b, "setting synchronous_commit", nil, "SELECT set_config('synchronous_commit', $1, true)", level)
	if err := tx.SendBatch(ctx, b).Close(); err != nil {
		return err
	}
	if err := f(tx); err != nil {
		return err
	}
	if err := tx.Commit(ctx); err != nil {
		return fmt.Errorf("committing the metadata change: %w", err)
	}
	s.Fresh = false
	return nil
}

// CorrectCoordinator corrects outdated addresses in the pg_dist_node of a newly promoted coordinator, and returns the
// steps that it applied. The caller must run no other transaction in the database before this one, so that the old
// addresses are replaced before Citus uses them. CorrectCoordinator does nothing if the Citus extension or Matriarch's
// tables are missing, if the server is read-only, or if another session has locked pg_dist_node.
func (d *Dialer) CorrectCoordinator(
	ctx context.Context, s *Session, want plan.Wanted, absences plan.Absences,
) ([]plan.Step, error) {
	var done []plan.Step
	hasLock := false
	err := d.Transact(ctx, s, ChangeRows, Routine, func(tx pgx.Tx) error {
		hasLock = true
		a, err := Observe(ctx, tx)
		if err != nil {
			return err
		}
		done = plan.DiffAddresses(absences.ApplyGrace(want, a.Rows, time.Now()), 0, a)
		steps, isUrgent := plan.LimitLocks(done, map[fsm.GroupID]plan.Actual{0: a})
		if !isUrgent {
			return Apply(ctx, tx, true, steps...)
		}
		return d.withBlockersTerminated(ctx, s.Conn, func() error { return Apply(ctx, tx, true, steps...) })
	})
	_, isBusy := errors.AsType[*BusyError](err)
	if isBusy || !hasLock && pgxutil.State(err) == lockNotAvailable {
		s.Fresh = false // The server is in use, so its daemon runs already.
		return nil, nil
	}
	const undefinedTable, invalidSchema, readOnly, inRecovery = "42P01", "3F000", "25006", "55000"
	switch pgxutil.State(err) {
	case undefinedTable, invalidSchema, readOnly, inRecovery:
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("updating pg_dist_node on the coordinator's new primary: %w", err)
	}
	return done, nil
}
