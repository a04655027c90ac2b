package citus

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
)

// standbyConfirmTimeout bounds the wait for the standbys of all groups to confirm a restore point.
const standbyConfirmTimeout = 5 * time.Second

var errUndecided = message.Errorf("a distributed transaction is still prepared after a failure:" +
	"\nHINT: see 'matriarch citus status'")

// CreateRestorePoint writes a named restore point into the WAL of every primary before the deadline, at a moment when
// no distributed transaction is prepared. A restore to that point therefore gives all groups the same distributed
// transactions, and leaves none to recover. It returns once the synchronous standbys of each group have the restore
// point.
//
// If ends is not nil, each group also completes its WAL segment at that moment, and ends receives the segments' ends.
//
// After an error the restore point must not be used. The error is ErrPaused during a switchover.
func (p *Pool) CreateRestorePoint(
	ctx context.Context, term uint64, wants []plan.Wanted, name string, deadline time.Time,
	ends map[fsm.GroupID]fsm.LSN,
) error {
	if err := p.beginRound(term); err != nil {
		return err
	}
	defer p.Gate.mu.Unlock()
	ctx, done := p.Gate.yieldToPause(ctx)
	defer done()
	all, err := p.openParticipants(ctx, wants)
	if err != nil {
		return err
	}
	writing, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	err = p.withTablesLocked(writing, all, func() error { return writePoint(writing, all, name, ends) })
	if errors.Is(err, errUndecided) {
		clear(p.recovery) // The next reconciliation recovers the prepared transaction.
	}
	if err != nil {
		return err
	}
	return p.waitForStandbys(ctx, all)
}

// TransactionsPerRestorePoint returns the number of transaction IDs that CreateRestorePoint uses on each primary: one
// in each database, and one to wait for the standbys.
func TransactionsPerRestorePoint(databases int) int64 { return int64(databases) + 1 }

// finishedTransactionsSQL returns a number that grows whenever a transaction with an ID commits or aborts.
const finishedTransactionsSQL = `SELECT pg_snapshot_xmax(s)::text::int8 - (SELECT count(*) FROM pg_snapshot_xip(s))
	FROM pg_current_snapshot() s`

// CountFinishedTransactions returns, for the primary of each group, a number that grows by at least one with every
// transaction that ends in any of its databases after a change. It returns nil unless all primaries answer promptly.
func (p *Pool) CountFinishedTransactions(ctx context.Context, term uint64, want plan.Wanted) map[fsm.GroupID]int64 {
	if p.beginRound(term) != nil {
		return nil
	}
	defer p.Gate.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, p.Dialer.Scale(fsm.RestorePointTimeout/3))
	defer cancel()
	all, err := p.openParticipants(ctx, []plan.Wanted{want})
	if err != nil {
		return nil
	}
	var mu sync.Mutex
	counts := map[fsm.GroupID]int64{}
	err = inParallel(all, func(x participant) error {
		if err := pgxutil.SuspendLogging(ctx, x.Conn); err != nil {
			return err
		}
		var count int64
		err := x.QueryRow(ctx, finishedTransactionsSQL).Scan(&count)
		mu.Lock()
		defer mu.Unlock()
		counts[x.group] = count
		return err
	})
	if err != nil {
		return nil
	}
	return counts
}

// CreatePlainRestorePoint writes a named restore point into the WAL of every primary, and waits until the synchronous
// standbys have it. It is for groups that share no transactions, so it locks nothing and does not need Citus.
func (p *Pool) CreatePlainRestorePoint(ctx context.Context, term uint64, want plan.Wanted, name string) error {
	p.Gate.mu.Lock()
	defer p.Gate.mu.Unlock()
	p.setTerm(term)
	defer p.closeUnwantedSessions(plan.Wanted{Database: want.Database})
	all, err := p.openParticipants(ctx, []plan.Wanted{want})
	if err == nil {
		err = inParallel(all, func(x participant) error { return x.createRestorePoint(ctx, name) })
	}
	if err != nil {
		return err
	}
	return p.waitForStandbys(ctx, all)
}

// participant is a session in one database on one group's primary, used to create a restore point.
type participant struct {
	*metadata.Session
	group           fsm.GroupID
	isFirstDatabase bool // The databases of a group share its WAL, so only the first writes the point.
}

func (p *Pool) openParticipants(ctx context.Context, wants []plan.Wanted) (all []participant, err error) {
	for i, w := range wants {
		places := w.PrimaryEndpoints()
		for _, g := range w.Groups() {
			at, ok := places[g]
			if !ok {
				return nil, fmt.Errorf("group %d has no primary", g)
			}
			s, err := p.session(ctx, at)
			if err != nil {
				return nil, fmt.Errorf("group %d: %w", g, err)
			}
			all = append(all, participant{s, g, i == 0})
		}
	}
	return all, nil
}

func inParallel(all []participant, f func(participant) error) error {
	var g errgroup.Group
	for _, x := range all {
		g.Go(func() error { return metadata.Wrap(f(x), "group %d", x.group) })
	}
	return g.Wait()
}

// withTablesLocked calls f while no node or distributed table can be added or removed. It fails during slow DDL,
// and does not block clients' commits.
func (p *Pool) withTablesLocked(ctx context.Context, remaining []participant, f func() error) error {
	if len(remaining) == 0 {
		return f()
	}
	return p.Dialer.Transact(ctx, remaining[0].Session, metadata.KeepMembers, metadata.Routine, func(tx pgx.Tx) error {
		if err := metadata.LockIfFree(ctx, tx, "pg_dist_partition", metadata.ChangeMembers); err != nil {
			return fmt.Errorf("could not lock pg_dist_partition on group %d (a transaction may be distributing or "+
				"dropping a table): %w",
				remaining[0].group, err)
		}
		return p.withTablesLocked(ctx, remaining[1:], f)
	})
}

// writePoint blocks distributed commits by locking pg_dist_transaction, creates the restore point on all primaries, and
// releases the lock. Commits are blocked for four round trips, and for a switch of WAL segments if ends is not nil.
//
// It returns errUndecided if it finds a transaction that Citus has prepared. A running commit holds a lock on
// pg_dist_transaction from before PREPARE until after COMMIT PREPARED, so the transaction must have been left behind by
// a failure. Any role can choose such a name, so only the names that one of the groups will recover count.
func writePoint(ctx context.Context, all []participant, name string, ends map[fsm.GroupID]fsm.LSN) error {
	var groups []string
	for _, x := range all {
		groups = append(groups, strconv.Itoa(int(x.group)))
	}
	var mu sync.Mutex
	for _, step := range []func(participant) error{
		func(x participant) error {
			return x.execScript(ctx, "SAVEPOINT point; LOCK TABLE pg_dist_transaction IN EXCLUSIVE MODE")
		},
		func(x participant) error {
			var left bool
			const anyPrepared = `SELECT EXISTS (SELECT FROM pg_prepared_xacts WHERE database = current_database()
				AND substring(gid FROM '^citus_([0-9]+)(?:_[0-9]+){3}$') = ANY ($1::text[]))`
			err := x.QueryRow(ctx, anyPrepared, groups).Scan(&left)
			if left {
				return errUndecided
			}
			return err
		},
		func(x participant) error { return x.createRestorePoint(ctx, name) },
		func(x participant) error {
			if ends == nil || !x.isFirstDatabase {
				return nil
			}
			end, err := x.switchWAL(ctx)
			mu.Lock()
			defer mu.Unlock()
			ends[x.group] = end
			return err
		},
		func(x participant) error { return x.execScript(ctx, "ROLLBACK TO point") },
	} {
		if err := inParallel(all, step); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (x participant) execScript(ctx context.Context, sql string) error {
	return x.PgConn().Exec(ctx, sql).Close()
}

func (x participant) createRestorePoint(ctx context.Context, name string) (err error) {
	if x.isFirstDatabase {
		_, err = x.Exec(ctx, "SELECT pg_create_restore_point($1)", name)
	}
	return err
}

// switchWAL completes the current WAL segment, and returns its end. If the switch record fills the segment exactly,
// pg_switch_wal returns the position after the next segment's header of 40 bytes (XLogInsertRecord in xlog.c).
func (x participant) switchWAL(ctx context.Context) (fsm.LSN, error) {
	var position, size int64
	err := x.QueryRow(ctx, `SELECT (pg_switch_wal() - '0/0'::pg_lsn)::int8 - 40,
		pg_size_bytes(current_setting('wal_segment_size'))`).Scan(&position, &size)
	return fsm.LSN((position + size - 1) &^ (size - 1)), err
}

// waitForStandbys waits until the synchronous standbys of every group have the restore point, so that no failover can
// lose it. It does so by committing a synchronous transaction, whose WAL follows the restore point.
func (p *Pool) waitForStandbys(ctx context.Context, all []participant) error {
	ctx, cancel := context.WithTimeout(ctx, p.Dialer.Scale(standbyConfirmTimeout))
	defer cancel()
	return inParallel(all, func(x participant) error {
		if !x.isFirstDatabase {
			return nil
		}
		err := x.execScript(ctx, `SELECT set_config('synchronous_commit', 'on', true),
			pg_logical_emit_message(true, 'matriarch', 'restore point')`)
		// A cancelled wait for standbys ends with a warning, not with an error.
		return metadata.Wrap(errors.Join(err, ctx.Err()), "waiting for the standbys to acknowledge the restore point")
	})
}
