package pause

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/pgsql"
)

const (
	stageTimeout  = time.Second // well within idleSessionTimeout: no session is pinged meanwhile
	resumeTimeout = 4 * time.Second
)

// Stage writes the address of the primary to be into every locked copy, so that Resume has only to commit. Call it while the old primary stops.
// A copy that fails stays locked and as it was: Resume writes it.
func (p *Pause) Stage(wants []plan.Wanted, next plan.Addr) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase != held {
		return ErrNotHeld
	}
	ctx, cancel := context.WithTimeout(p.lifetime, p.pool.Dialer.Scale(stageTimeout))
	defer cancel()
	defer func(start time.Time) { p.timings.Rows = time.Since(start) }(time.Now())
	return errors.Join(p.forEachParticipant(func(s *participant) error {
		w := wantOf(wants, s.Database)
		w.Primaries = maps.Clone(w.Primaries)
		w.Primaries[p.group] = plan.Primary{Addr: next}
		if _, err := s.tx.Exec(ctx, "SAVEPOINT stage"); err != nil {
			return err
		}
		steps, err := p.planAddressSteps(ctx, s.tx, w, s.group)
		if err == nil {
			err = metadata.Apply(ctx, s.tx, false, plan.AsRowUpdates(steps)...)
		}
		if err != nil {
			back, cancel := context.WithTimeout(p.lifetime, p.pool.Dialer.Scale(metadata.CancelGrace))
			defer cancel()
			_, undo := s.tx.Exec(back, "ROLLBACK TO SAVEPOINT stage")
			return errors.Join(err, undo)
		}
		s.staged = next
		return nil
	})...)
}

// wantOf is what a Pause writes in one database.
func wantOf(wants []plan.Wanted, database string) plan.Wanted {
	for _, w := range wants {
		if w.Database == database {
			w.Secondaries = nil // their rows swap addresses with the primaries'; more is for Reconcile
			return w
		}
	}
	return plan.Wanted{Database: database, Primaries: map[fsm.GroupID]plan.Primary{}}
}

// Resume writes the new primary's address, which wants name, into every copy that lacks it, and lets clients go on. A node that cannot be
// written to holds up no other: its rows are named in the error and left to the next round of Reconcile. There is no way back:
// the new primary is the primary, so rows written elsewhere stay, even if the coordinator's could not be. In wants the databases
// of the Pause must be among; ErrNotHeld means that clients went on before, with the old rows.
func (p *Pause) Resume(ctx context.Context, wants []plan.Wanted) (Timings, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase != held {
		return p.timings, fmt.Errorf("resume group %d: %w", p.group, ErrNotHeld)
	}
	ctx, cancel := p.withLifetime(ctx)
	defer cancel()
	defer p.release()
	ctx, stop := context.WithTimeout(ctx, p.pool.Dialer.Scale(resumeTimeout))
	defer stop()
	start := time.Now()
	var newPrimary metadata.Parallel
	for _, w := range wants {
		newPrimary.Go(func() error {
			err := p.updateNewPrimary(ctx, wantOf(wants, w.Database))
			return metadata.Wrap(err, "new primary, database %s", w.Database)
		})
	}
	errs := p.forEachParticipant(func(s *participant) error { return p.finish(ctx, s, wantOf(wants, s.Database)) })
	p.timings.Write, p.timings.Held = time.Since(start), time.Since(p.lockedAt)
	errs = append(errs, newPrimary.Wait()...)
	return p.timings, metadata.Wrap(errors.Join(errs...), "resume group %d", p.group)
}

// planAddressSteps reads one copy and finds the changes of address that lead it to the new primary.
func (p *Pause) planAddressSteps(ctx context.Context, q metadata.Querier, w plan.Wanted, on fsm.GroupID) ([]plan.Step, error) {
	a, err := metadata.Observe(ctx, q)
	if err != nil {
		return nil, err
	}
	steps := plan.DiffAddresses(w, on, a)
	row, ok := a.PrimaryRow(p.group)
	for _, step := range plan.AsRowUpdates(slices.Clone(steps)) {
		if u, _ := step.(plan.UpdateRow); u.NodeID == row.NodeID {
			row.Addr = u.To
		}
	}
	if want := w.Primaries[p.group].Addr; ok && row.Addr != want {
		return nil, fmt.Errorf("row %d stays at %s, wanted %s", row.NodeID, row.Addr, want)
	}
	return steps, nil
}

// finish ends the transaction of the pause on one node.
func (p *Pause) finish(ctx context.Context, s *participant, w plan.Wanted) error {
	if s.staged.IsZero() || s.staged != w.Primaries[p.group].Addr {
		steps, err := p.planAddressSteps(ctx, s.tx, w, s.group)
		if err == nil {
			err = metadata.Apply(ctx, s.tx, p.opts.Mode != ModeFull, steps...)
		}
		if err != nil {
			return errors.Join(err, s.rollback(ctx, metadata.CancelGrace))
		}
	}
	err := s.tx.Commit(ctx)
	s.tx = nil
	return metadata.Wrap(err, "commit")
}

// updateNewPrimary puts the new primary's own copy right. For a coordinator that must be the first statement.
func (p *Pause) updateNewPrimary(ctx context.Context, w plan.Wanted) (err error) {
	at, ok := w.PrimaryEndpoints()[p.group]
	if !ok {
		return nil
	}
	s := p.warm[at]
	if s == nil || s.Ping(ctx) != nil { // it may not have survived the promotion; an empty query wakes no daemon
		if s, err = p.dial(ctx, at); err != nil {
			return err
		}
		defer pgsql.Close(s.Conn)
	}
	if p.group == 0 {
		if _, err := p.pool.Dialer.CorrectCoordinator(ctx, s, w, nil); err != nil {
			return err
		}
	}
	steps, err := p.planAddressSteps(ctx, s, w, p.group)
	if err != nil || len(steps) == 0 {
		return err
	}
	apply := func(tx pgx.Tx) error { return metadata.Apply(ctx, tx, true, steps...) }
	return p.pool.Dialer.Write(ctx, s, false, apply)
}
