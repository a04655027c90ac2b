package citus

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// PrewriteAddress writes the address of a group's next primary, which wants must already name, on all other primaries,
// and commits when open is closed. Clients thus find the new primary as soon as it admits them. Until then, clients
// that need the group's shards wait as they would during a switchover.
//
// If ctx ends or a pause begins first, the changes are rolled back. A coordinator on which the pool has not yet run a
// transaction is left to the next round.
func (p *Pool) PrewriteAddress(
	ctx context.Context, term uint64, wants []plan.Wanted, group fsm.GroupID, open <-chan struct{},
) error {
	if err := p.beginRound(term); err != nil {
		return err
	}
	defer p.Gate.mu.Unlock()
	ctx, done := p.Gate.yieldToPause(ctx)
	defer done()
	var all metadata.Parallel
	for _, w := range wants {
		w.Secondaries = nil // Their rows only swap addresses with the primaries'. Reconcile does the rest.
		for g, at := range w.PrimaryEndpoints() {
			if s := p.existingSession(at); g == group || g == 0 && (s == nil || s.Fresh) {
				continue
			}
			all.Go(func() error {
				s, err := p.session(ctx, at) // A cancelled round may have closed the session.
				if err == nil {
					err = p.prewriteOn(ctx, s, w, g, open)
				}
				return metadata.Wrap(err, "database %s of group %d", w.Database, g)
			})
		}
	}
	return errors.Join(all.Wait()...)
}

func (p *Pool) prewriteOn(
	ctx context.Context, s *metadata.Session, want plan.Wanted, on fsm.GroupID, open <-chan struct{},
) error {
	a, err := metadata.Observe(ctx, s)
	if err != nil {
		return err
	}
	steps := plan.DiffAddresses(want, on, a)
	if len(steps) == 0 {
		return nil
	}
	return p.Dialer.Write(ctx, s, false, func(tx pgx.Tx) error {
		if err := metadata.Apply(ctx, tx, true, steps...); err != nil {
			return err
		}
		select {
		case <-open:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}
