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
	"matriarch/internal/util/pgxutil"
)

const (
	stageTimeout  = time.Second // well within idleSessionTimeout: no session is pinged meanwhile
	resumeTimeout = 4 * time.Second
)

// Stage writes the next primary's address into pg_dist_node on every locked node without committing, so that Resume
// only has to commit. Call it while the old primary is stopping. If the write fails on a node, the table there stays
// locked and unchanged, and Resume repeats the write.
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

// wantOf returns the wanted metadata of one database, without standbys.
func wantOf(wants []plan.Wanted, database string) plan.Wanted {
	for _, w := range wants {
		if w.Database == database {
			w.Secondaries = nil // Here a standby row only swaps addresses with a primary row. Reconcile does the rest.
			return w
		}
	}
	return plan.Wanted{Database: database, Primaries: map[fsm.GroupID]plan.Primary{}}
}

// Resume commits the new primary's address in pg_dist_node on every node, and lets the paused clients continue. The
// caller must pass the desired metadata of all paused databases in wants, with the new primary's address.
//
// If the update fails on some nodes, even on the coordinator, the other nodes still commit. The error names the failed
// nodes, and the next reconciliation corrects their rows. ErrNotHeld means that the pause had already ended, so clients
// have continued with the old address.
func (p *Pause) Resume(ctx context.Context, wants []plan.Wanted) (Timings, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase != held {
		return p.timings, fmt.Errorf("could not resume queries to group %d: %w", p.group, ErrNotHeld)
	}
	ctx, cancel := p.withLifetime(ctx)
	defer cancel()
	defer p.release()
	ctx, stop := context.WithTimeout(ctx, p.pool.Dialer.Scale(resumeTimeout))
	defer stop()
	start := time.Now()
	p.commitInherited(ctx, wants)
	var newPrimary metadata.Parallel
	for _, w := range wants {
		newPrimary.Go(func() error {
			err := p.updateNewPrimary(ctx, wantOf(wants, w.Database))
			return metadata.Wrap(err, "updating pg_dist_node on the new primary in database %s", w.Database)
		})
	}
	errs := p.forEachParticipant(func(s *participant) error { return p.finish(ctx, s, wantOf(wants, s.Database)) })
	p.timings.Write, p.timings.Held = time.Since(start), time.Since(p.lockedAt)
	errs = append(errs, newPrimary.Wait()...)
	return p.timings, metadata.Wrap(errors.Join(errs...), "could not update pg_dist_node at the end of the query "+
		"pause for group %d", p.group)
}

// commitInherited commits the prepared transactions that a worker's new primary has inherited, before clients can miss
// their rows. It asks the initiators through the pause's own sessions, because the locks would block any other. After a
// failure, the next recovery resolves the transactions.
func (p *Pause) commitInherited(ctx context.Context, wants []plan.Wanted) {
	if len(wants) == 0 || p.group == 0 || wants[0].Primaries[p.group].Addr.IsZero() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.pool.Dialer.Scale(stageTimeout))
	defer cancel()
	open := func(ctx context.Context, at plan.Endpoint) (metadata.Querier, func(), error) {
		if i := slices.IndexFunc(p.participants, func(s *participant) bool { return s.Endpoint == at }); i >= 0 {
			return p.participants[i].tx, func() {}, nil
		}
		return p.pool.Dialer.DialOnce(ctx, at)
	}
	_ = p.pool.Dialer.CommitInherited(ctx, wants[0], p.group, p.warm[wants[0].PrimaryEndpoints()[p.group]], open)
}

// planAddressSteps reads pg_dist_node through q, a session on the primary of onGroup. It returns the steps that write
// the new primary's address there.
func (p *Pause) planAddressSteps(
	ctx context.Context, q metadata.Querier, w plan.Wanted, onGroup fsm.GroupID,
) ([]plan.Step, error) {
	a, err := metadata.Observe(ctx, q)
	if err != nil {
		return nil, err
	}
	steps := plan.DiffAddresses(w, onGroup, a)
	row, ok := a.PrimaryRow(p.group)
	for _, step := range plan.AsRowUpdates(slices.Clone(steps)) {
		if u, _ := step.(plan.UpdateRow); u.NodeID == row.NodeID {
			row.Addr = u.To
		}
	}
	if want := w.Primaries[p.group].Addr; ok && row.Addr != want {
		return nil, fmt.Errorf("pg_dist_node row %d would still point to %s instead of %s", row.NodeID, row.Addr, want)
	}
	return steps, nil
}

// finish commits the pause's transaction on one node, which releases the locks and lets the node's clients continue.
// Before the commit it writes the new primary's address into pg_dist_node, unless the transaction already contains that
// change.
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
	return metadata.Wrap(err, "committing the metadata change")
}

// updateNewPrimary corrects the addresses in pg_dist_node on the newly promoted primary itself. If that primary is the
// coordinator, the caller must run no statement there beforehand, because Citus' daemon could start and copy the old
// addresses to the workers.
func (p *Pause) updateNewPrimary(ctx context.Context, w plan.Wanted) (err error) {
	at, ok := w.PrimaryEndpoints()[p.group]
	if !ok {
		return nil
	}
	s := p.warm[at]
	// The promotion may have closed the session. A ping does not wake Citus' daemon.
	if s == nil || s.Ping(ctx) != nil {
		s, err = p.dial(ctx, at)
		if err != nil {
			return err
		}
		defer pgxutil.Close(s.Conn)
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
	return p.pool.Dialer.Transact(ctx, s, metadata.ChangeRows, metadata.Urgent, apply)
}
