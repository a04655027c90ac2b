package citus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
)

// confirmLimit is for the standbys of all groups to confirm a restore point.
const confirmLimit = 5 * time.Second

var errUndecided = errors.New("a distributed transaction is still prepared after a failure: see 'matriarch citus status'")

// Point writes a restore point into the WAL of every primary, before the deadline and at a moment in which no distributed transaction is prepared anywhere. So every
// group has the same of these transactions there, and a restore leaves nothing to recover. It returns after each group has confirmed the point as it does a commit.
// An error means that there is no such point; ErrPaused that clients are being made to wait.
func (p *Pool) Point(ctx context.Context, term uint64, wants []Wanted, name string, deadline time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pausing.Load() > 0 {
		return ErrPaused
	}
	p.serve(term)
	ctx, done := p.yielding(ctx)
	defer done()
	all, err := p.parties(ctx, wants)
	if err != nil {
		return err
	}
	writing, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	err = p.holding(writing, all, func() error { return writePoint(writing, all, name) })
	if errors.Is(err, errUndecided) {
		clear(p.recovery) // the next round recovers it
	}
	if err != nil {
		return err
	}
	return p.confirm(ctx, all)
}

// PlainPoint is Point for groups that share no transactions: it locks nothing, and needs no Citus.
func (p *Pool) PlainPoint(ctx context.Context, term uint64, want Wanted, name string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.serve(term)
	defer p.keepOnly(Wanted{Database: want.Database})
	all, err := p.parties(ctx, []Wanted{want})
	if err == nil {
		err = atOnce(all, func(x party) error { return x.mark(ctx, name) })
	}
	if err != nil {
		return err
	}
	return p.confirm(ctx, all)
}

// party is one database of one group.
type party struct {
	*session
	group fsm.GroupID
	first bool // of its group's databases, which share the WAL
}

func (p *Pool) parties(ctx context.Context, wants []Wanted) (all []party, err error) {
	for i, w := range wants {
		places := w.places()
		for _, g := range w.groups() {
			at, ok := places[g]
			if !ok {
				return nil, fmt.Errorf("group %d has no primary", g)
			}
			s, err := p.session(ctx, at)
			if err != nil {
				return nil, fmt.Errorf("group %d: %w", g, err)
			}
			all = append(all, party{s, g, i == 0})
		}
	}
	return all, nil
}

func atOnce(all []party, f func(party) error) error {
	var g errgroup.Group
	for _, x := range all {
		g.Go(func() error {
			if err := f(x); err != nil {
				return fmt.Errorf("group %d: %w", x.group, err)
			}
			return nil
		})
	}
	return g.Wait()
}

// holding calls f while no node or table can come or go. It may wait for long DDL; commits of clients go on meanwhile.
func (p *Pool) holding(ctx context.Context, left []party, f func() error) error {
	if len(left) == 0 {
		return f()
	}
	return p.transaction(ctx, left[0].session, false, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "LOCK TABLE pg_dist_partition IN EXCLUSIVE MODE"); err != nil {
			return fmt.Errorf("group %d: wait for a transaction that distributes or drops a table: %w", left[0].group, err)
		}
		return p.holding(ctx, left[1:], f)
	})
}

// writePoint keeps distributed commits waiting for four round trips. Citus locks pg_dist_transaction from before PREPARE until after COMMIT PREPARED, so only a failure
// leaves a prepared transaction to be seen here.
func writePoint(ctx context.Context, all []party, name string) error {
	for _, step := range []func(party) error{
		func(x party) error {
			return x.script(ctx, "SAVEPOINT point; LOCK TABLE pg_dist_transaction IN EXCLUSIVE MODE")
		},
		func(x party) error {
			var left bool
			err := x.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_prepared_xacts WHERE database = current_database() AND gid ~ '^citus_[0-9]')").Scan(&left)
			if left {
				return errUndecided
			}
			return err
		},
		func(x party) error { return x.mark(ctx, name) },
		func(x party) error { return x.script(ctx, "ROLLBACK TO point") },
	} {
		if err := atOnce(all, step); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (x party) script(ctx context.Context, sql string) error {
	return x.PgConn().Exec(ctx, sql).Close()
}

func (x party) mark(ctx context.Context, name string) (err error) {
	if x.first {
		_, err = x.Exec(ctx, "SELECT pg_create_restore_point($1)", name)
	}
	return err
}

// confirm commits behind the point in every group, so that no failover loses it.
func (p *Pool) confirm(ctx context.Context, all []party) error {
	ctx, cancel := context.WithTimeout(ctx, p.times(confirmLimit))
	defer cancel()
	return atOnce(all, func(x party) error {
		if !x.first {
			return nil
		}
		err := x.script(ctx, "SELECT set_config('synchronous_commit', 'on', true), pg_logical_emit_message(true, 'matriarch', 'restore point')")
		if err = errors.Join(err, ctx.Err()); err != nil { // a cancelled wait for standbys ends with a mere warning
			return fmt.Errorf("wait for the standbys: %w", err)
		}
		return nil
	})
}
