package citus

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// PrewriteAddress writes the coming primary of a group, which wants name, into the copies of all other primaries, and commits when open is closed. So clients
// that ask the others find it in the moment in which it lets them in; those who need the group's shards wait until then, as they would for a
// switchover. When ctx ends before, everything is taken back. A coordinator that was not met yet is left to the next round, and a Pause ends it.
func (p *Pool) PrewriteAddress(ctx context.Context, term uint64, wants []plan.Wanted, group fsm.GroupID, open <-chan struct{}) error {
	if err := p.beginRound(term); err != nil {
		return err
	}
	defer p.Gate.mu.Unlock()
	ctx, done := p.Gate.yieldToPause(ctx)
	defer done()
	var all metadata.Parallel
	for _, w := range wants {
		w.Secondaries = nil // their rows swap addresses with the primaries'; more is for Reconcile
		for g, at := range w.PrimaryEndpoints() {
			if s := p.existingSession(at); g == group || g == 0 && (s == nil || s.Fresh) {
				continue
			}
			all.Go(func() error {
				s, err := p.session(ctx, at) // the round that gave way may have cost one
				if err == nil {
					err = p.prewriteOn(ctx, s, w, g, open)
				}
				return metadata.Wrap(err, "database %s of group %d", w.Database, g)
			})
		}
	}
	return errors.Join(all.Wait()...)
}

func (p *Pool) prewriteOn(ctx context.Context, s *metadata.Session, want plan.Wanted, on fsm.GroupID, open <-chan struct{}) error {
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
