package citus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

const (
	stageLimit  = time.Second // well within deadMan: no session is pinged meanwhile
	resumeWrite = 4 * time.Second
)

// Stage writes the address of the primary to be into every locked copy, so that Resume has only to commit. Call it while the old primary stops.
// A copy that fails stays locked and as it was: Resume writes it.
func (h *Pause) Stage(wants []Wanted, next Addr) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.phase != held {
		return ErrNotHeld
	}
	ctx, cancel := context.WithTimeout(h.life, h.pool.times(stageLimit))
	defer cancel()
	defer func(start time.Time) { h.timings.Rows = time.Since(start) }(time.Now())
	return errors.Join(h.each(func(s *seat) error {
		w := wantOf(wants, s.database)
		w.Primaries = maps.Clone(w.Primaries)
		w.Primaries[h.group] = Primary{Addr: next}
		if _, err := s.tx.Exec(ctx, "SAVEPOINT stage"); err != nil {
			return err
		}
		steps, err := h.plan(ctx, s.tx, w, s.group)
		if err == nil {
			err = run(ctx, s.tx, false, direct(steps)...)
		}
		if err != nil {
			back, cancel := context.WithTimeout(h.life, h.pool.times(pauseGrace))
			defer cancel()
			_, undo := s.tx.Exec(back, "ROLLBACK TO SAVEPOINT stage")
			return errors.Join(err, undo)
		}
		s.staged = next
		return nil
	})...)
}

// direct writes the coordinator's rows as those of a worker. The Pause has the locks that citus_update_node would take, and writes all copies
// itself: Citus' daemon would only do so again, just when clients reconnect.
func direct(steps []Step) []Step {
	for i, step := range steps {
		if u, ok := step.(UpdateNode); ok {
			steps[i] = UpdateRow{NodeID: u.NodeID, From: u.From, To: u.To}
		}
	}
	return steps
}

// wantOf is what a Pause writes in one database.
func wantOf(wants []Wanted, database string) Wanted {
	for _, w := range wants {
		if w.Database == database {
			w.Secondaries = nil // their rows swap addresses with the primaries'; more is for Reconcile
			return w
		}
	}
	return Wanted{Database: database, Primaries: map[fsm.GroupID]Primary{}}
}

// Resume writes the new primary's address, which wants name, into every copy that lacks it, and lets clients go on. A node that cannot be
// written to holds up no other: its rows are named in the error and left to the next round of Reconcile. There is no way back:
// the new primary is the primary, so rows written elsewhere stay, even if the coordinator's could not be. In wants the databases
// of the Pause must be among; ErrNotHeld means that clients went on before, with the old rows.
func (h *Pause) Resume(ctx context.Context, wants []Wanted) (Timings, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.phase != held {
		return h.timings, fmt.Errorf("resume group %d: %w", h.group, ErrNotHeld)
	}
	ctx, cancel := h.bound(ctx)
	defer cancel()
	defer h.release()
	ctx, stop := context.WithTimeout(ctx, h.pool.times(resumeWrite))
	defer stop()
	start := time.Now()
	var wg sync.WaitGroup
	own := make([]error, len(wants))
	for i, w := range wants {
		wg.Go(func() {
			if err := h.writeOwn(ctx, wantOf(wants, w.Database)); err != nil {
				own[i] = fmt.Errorf("new primary, database %s: %w", w.Database, err)
			}
		})
	}
	errs := h.each(func(s *seat) error { return h.finish(ctx, s, wantOf(wants, s.database)) })
	h.timings.Write, h.timings.Held = time.Since(start), time.Since(h.since)
	wg.Wait()
	if err := errors.Join(append(errs, own...)...); err != nil {
		return h.timings, fmt.Errorf("resume group %d: %w", h.group, err)
	}
	return h.timings, nil
}

// plan reads one copy and finds the changes of address that lead it to the new primary.
func (h *Pause) plan(ctx context.Context, q Querier, w Wanted, on fsm.GroupID) ([]Step, error) {
	a, err := Observe(ctx, q)
	if err != nil {
		return nil, err
	}
	steps := addresses(Diff(w, map[fsm.GroupID]Actual{on: a}))
	row, ok := a.rowOf(h.group)
	for _, step := range direct(slices.Clone(steps)) {
		if u, _ := step.(UpdateRow); u.NodeID == row.NodeID {
			row.Addr = u.To
		}
	}
	if want := w.Primaries[h.group].Addr; ok && row.Addr != want {
		return nil, fmt.Errorf("row %d stays at %s, wanted %s", row.NodeID, row.Addr, want)
	}
	return steps, nil
}

// finish ends the transaction of the pause on one node.
func (h *Pause) finish(ctx context.Context, s *seat, w Wanted) error {
	if s.staged.IsZero() || s.staged != w.Primaries[h.group].Addr {
		steps, err := h.plan(ctx, s.tx, w, s.group)
		if err == nil {
			err = run(ctx, s.tx, h.opts.Mode != PauseFull, steps...)
		}
		if err != nil {
			return errors.Join(err, s.rollback(ctx, pauseGrace))
		}
	}
	err := s.tx.Commit(ctx)
	s.tx = nil
	if err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	return nil
}

// writeOwn puts the new primary's own copy right. For a coordinator that must be the first statement.
func (h *Pause) writeOwn(ctx context.Context, w Wanted) (err error) {
	at, ok := w.places()[h.group]
	if !ok {
		return nil
	}
	s := h.warm[at]
	if s == nil || s.Ping(ctx) != nil { // it may not have survived the promotion; an empty query wakes no daemon
		if s, err = h.dial(ctx, at); err != nil {
			return err
		}
		defer closeConn(s.Conn)
	}
	if h.group == 0 {
		if _, err := h.pool.settle(ctx, s, w); err != nil {
			return err
		}
	}
	steps, err := h.plan(ctx, s, w, h.group)
	if err != nil || len(steps) == 0 {
		return err
	}
	return h.pool.write(ctx, s, false, func(tx pgx.Tx) error { return run(ctx, tx, true, steps...) })
}
