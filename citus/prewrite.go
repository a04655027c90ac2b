package citus

import (
	"context"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// PrewriteAddress prepares the Citus metadata for a promotion. It writes the address of a group's next primary into
// pg_dist_node on the primaries of all other groups, and commits when the channel primaryReady is closed. Clients thus
// find the new primary as soon as it accepts connections. Until then, the open transactions block the clients that need
// the group's shards. The caller must pass desired metadata (wants) that already names the next primary.
//
// If ctx ends or a switchover pauses clients before the commit, the changes are rolled back. PrewriteAddress skips the
// coordinator if the pool has not yet run a transaction there, because the first transaction on a coordinator must
// correct all of its rows. The next reconciliation does that.
func (p *Pool) PrewriteAddress(
	ctx context.Context, term uint64, wants []plan.Wanted, group fsm.GroupID, primaryReady <-chan struct{},
) error {
	if err := p.beginRound(term); err != nil {
		return err
	}
	defer p.Gate.mu.Unlock()
	p.Gate.CancelSlowWork()
	ctx, done := p.Gate.yieldToPause(ctx)
	defer done()
	var all metadata.Parallel
	for _, w := range wants {
		w.Secondaries = nil // Here a standby row only swaps addresses with a primary row. Reconcile does the rest.
		for g, at := range w.PrimaryEndpoints() {
			if s := p.existingSession(at); g == group || g == 0 && (s == nil || s.Fresh) {
				continue
			}
			all.Go(func() error {
				s, err := p.session(ctx, at) // A cancelled round may have closed the session.
				if err == nil {
					err = p.prewriteOn(ctx, s, w, g, primaryReady)
				}
				return metadata.Wrap(err, "database %s of group %d", w.Database, g)
			})
		}
	}
	return errors.Join(all.Wait()...)
}

// PublishAddresses corrects the addresses of primaries after a change of primary, in all databases and on all servers
// at once. Reconcile does the rest, and reports the errors.
// The error is ErrPaused during a switchover.
func (p *Pool) PublishAddresses(ctx context.Context, term uint64, wants []plan.Wanted) error {
	if err := p.beginRound(term); err != nil {
		return err
	}
	defer p.Gate.mu.Unlock()
	p.Gate.CancelSlowWork()
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, w := range wants {
		w.Secondaries = nil // The grace periods of standbys are not safe for concurrent use.
		r := &round{Pool: p, want: w, stepTimeout: stepTimeout}
		for g, at := range w.PrimaryEndpoints() {
			wg.Go(func() {
				if g != 0 || r.correctNewCoordinator(ctx, at) == nil {
					_ = r.publishTo(ctx, g, at)
				}
			})
		}
	}
	return nil
}

func (p *Pool) prewriteOn(
	ctx context.Context, s *metadata.Session, want plan.Wanted, onGroup fsm.GroupID, primaryReady <-chan struct{},
) error {
	a, err := metadata.Observe(ctx, s)
	if err != nil {
		return err
	}
	steps := plan.DiffAddresses(want, onGroup, a)
	if len(steps) == 0 {
		return nil
	}
	return p.Dialer.Transact(ctx, s, metadata.ChangeRows, metadata.Urgent, func(tx pgx.Tx) error {
		if err := metadata.Apply(ctx, tx, true, steps...); err != nil {
			return err
		}
		select {
		case <-primaryReady:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}
