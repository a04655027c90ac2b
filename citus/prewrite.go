package citus

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// inheritedTimeout limits how long a new primary's address is withheld for the sake of its prepared transactions.
const inheritedTimeout = 2 * time.Second

// PrewriteAddress prepares the Citus metadata for a promotion. It writes the address of a group's next primary into
// pg_dist_node on the primaries of all other groups, and commits when the channel primaryReady is closed. Clients thus
// find the new primary as soon as it accepts connections and has committed what it inherited. Until then, the open
// transactions block the clients that need the group's shards. The caller must pass desired metadata (wants) that
// already names the next primary.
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
	mayPublish := make(chan struct{})
	all.Go(func() error { return p.awaitPrimary(ctx, wants, group, primaryReady, mayPublish) })
	for _, w := range wants {
		w.Secondaries = nil // Here a standby row only swaps addresses with a primary row. Reconcile does the rest.
		for g, at := range w.PrimaryEndpoints() {
			if s := p.existingSession(at); g == group || g == 0 && (s == nil || s.Fresh) {
				continue
			}
			all.Go(func() error {
				s, err := p.session(ctx, at) // A cancelled round may have closed the session.
				if err == nil {
					err = p.prewriteOn(ctx, s, w, g, mayPublish)
				}
				return metadata.Wrap(err, "database %s of group %d", w.Database, g)
			})
		}
	}
	return errors.Join(all.Wait()...)
}

// awaitPrimary closes mayPublish when the group's next primary is ready, and has had its time to commit the prepared
// transactions that it inherited. It connects during the promotion, so that clients wait only for one query.
func (p *Pool) awaitPrimary(
	ctx context.Context, wants []plan.Wanted, g fsm.GroupID, primaryReady <-chan struct{}, mayPublish chan<- struct{},
) error {
	if len(wants) == 0 {
		return nil
	}
	_, _ = p.session(ctx, wants[0].PrimaryEndpoints()[g]) // After a failure, commitInherited connects again.
	select {
	case <-primaryReady:
	case <-ctx.Done():
		return ctx.Err()
	}
	p.commitInherited(ctx, wants[0], g)
	if ctx.Err() == nil {
		close(mayPublish)
	}
	return ctx.Err()
}

// commitInherited calls metadata.Dialer.CommitInherited for each worker's primary that is new to the pool, and that
// belongs to one of the groups. It gives up after a short time, because an initiator that does not answer must not keep
// clients from the worker. The next recovery does the rest, and reports the errors.
func (p *Pool) commitInherited(ctx context.Context, want plan.Wanted, groups ...fsm.GroupID) {
	limited, cancel := context.WithTimeout(ctx, p.Dialer.Scale(inheritedTimeout))
	defer cancel()
	var wg sync.WaitGroup
	for _, g := range groups {
		primary := want.Primaries[g]
		if g == 0 || primary.Addr.IsZero() || primary == p.knownPrimaries[g] {
			continue
		}
		s := p.existingSession(plan.Endpoint{Addr: primary.Addr, Database: want.Database})
		wg.Go(func() { _ = p.Dialer.CommitInherited(limited, want, g, s, p.Dialer.DialOnce) })
	}
	wg.Wait()
	if ctx.Err() != nil {
		return
	}
	for _, g := range groups {
		p.knownPrimaries[g] = want.Primaries[g]
	}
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
	if len(wants) > 0 {
		p.commitInherited(ctx, wants[0], wants[0].Groups()...)
	}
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
