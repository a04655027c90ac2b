package citus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// errUnproven says that a row did not lead to a primary all the time; the recovery is taken back.
var errUnproven = errors.New("a primary row may lead to a server in recovery")

// recoverPrepared lets a node finish the transactions it left prepared elsewhere. Citus takes what a server does not list for
// finished and forgets the commit, so a server that was in recovery for a moment would cost acknowledged rows. It asks the active nodes one by
// one, and forgets for each by itself: so those that are not proven are inactive meanwhile, in this transaction only, and keep their records.
// Records are forgotten only by the commit: it is given after a second look has found every primary that was asked on the timeline of the first.
func (p *Pool) recoverPrepared(ctx context.Context, want Wanted, g fsm.GroupID, seen map[fsm.GroupID]Actual) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	s, err := p.session(ctx, want.places()[g])
	if err != nil {
		return 0, fmt.Errorf("recover prepared transactions of group %d: %w", g, err)
	}
	n := 0
	err = p.write(ctx, s, false, func(tx pgx.Tx) error {
		a, err := Observe(ctx, tx)
		if err != nil {
			return err
		}
		asked := proven(want, a.Rows, seen)
		if !slices.Contains(asked, g) {
			return errUnproven
		}
		if p.beforeRecovery != nil {
			p.beforeRecovery(ctx)
		}
		if n, err = recoverFrom(ctx, tx, a.Rows, asked); err != nil {
			return err
		}
		again, _ := p.look(ctx, want.only(asked), func(ctx context.Context, of fsm.GroupID, at place) (Actual, error) {
			if of == g {
				return Observe(ctx, tx)
			}
			return p.observe(ctx, at)
		})
		if !slices.Equal(proven(want, a.Rows, again), asked) {
			return errUnproven
		}
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("recover prepared transactions of group %d: %w", g, err)
	}
	return n, nil
}

// recoverFrom has Citus ask the primaries of certain groups.
func recoverFrom(ctx context.Context, tx pgx.Tx, rows []Row, asked []fsm.GroupID) (n int, err error) {
	const active = "UPDATE pg_dist_node SET isactive = $2 WHERE nodeid = ANY ($1::int[])"
	var passedOver []int32
	for _, r := range rows {
		if r.primary() && r.Active && !slices.Contains(asked, r.Group) {
			passedOver = append(passedOver, int32(r.NodeID))
		}
	}
	if len(passedOver) > 0 {
		if _, err := tx.Exec(ctx, active, passedOver, false); err != nil {
			return 0, fmt.Errorf("skip groups without a proven primary: %w", err)
		}
	}
	if err := tx.QueryRow(ctx, "SELECT recover_prepared_transactions()").Scan(&n); err != nil {
		return 0, err
	}
	if len(passedOver) > 0 {
		if _, err := tx.Exec(ctx, active, passedOver, true); err != nil {
			return 0, fmt.Errorf("restore the rows of the skipped groups: %w", err)
		}
	}
	return n, nil
}

// look asks all primaries at once. A group that does not answer is missing in the result and named in the errors.
func (p *Pool) look(ctx context.Context, want Wanted, ask func(context.Context, fsm.GroupID, place) (Actual, error),
) (map[fsm.GroupID]Actual, map[fsm.GroupID]error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	seen, failed := map[fsm.GroupID]Actual{}, map[fsm.GroupID]error{}
	for g, at := range want.places() {
		wg.Go(func() {
			a, err := ask(ctx, g, at)
			const noDatabase = "3D000"
			if sqlState(err) == noDatabase {
				a, err = p.missing(ctx, at)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[g] = fmt.Errorf("observe group %d at %s: %w", g, at.addr, err)
				return
			}
			seen[g] = a
		})
	}
	wg.Wait()
	return seen, failed
}

// observe asks one primary through its session.
func (p *Pool) observe(ctx context.Context, at place) (Actual, error) {
	s, err := p.session(ctx, at)
	if err != nil {
		return Actual{}, err
	}
	a, err := p.see(ctx, s)
	a.Ready = a.Ready && a.authinfo == hashOf(p.authinfo())
	return a, err
}

// see is Observe, with a limit, and names those who keep it waiting.
func (p *Pool) see(ctx context.Context, s *session) (a Actual, err error) {
	err = p.explained(ctx, s.Conn, func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, p.times(observeTimeout))
		defer cancel()
		a, err = observe(ctx, s, &s.known)
		return err
	})
	return a, err
}

// recoverable lists the groups that can finish what they began and be told how others ended what they prepared there: those that have the
// metadata and were seen to be the primary that is meant.
func recoverable(want Wanted, seen map[fsm.GroupID]Actual) []fsm.GroupID {
	return slices.DeleteFunc(want.groups(), func(g fsm.GroupID) bool {
		a := seen[g]
		return !want.isPrimary(g, a) || a.LocalGroup != g || len(a.Rows) == 0
	})
}

// recoveryDue reports whether another group can take part than in the last recovery, or has another primary, or that was long ago.
func (p *Pool) recoveryDue(want Wanted, seen map[fsm.GroupID]Actual) bool {
	last := p.recovery[want.Database]
	return last.of != fingerprint(want.only(recoverable(want, seen))) || time.Since(last.at) >= p.cfg.RecoverEvery
}

// noteRecovery remembers a recovery in which all took part who could.
func (p *Pool) noteRecovery(want Wanted, seen map[fsm.GroupID]Actual) {
	p.recovery[want.Database] = recovered{at: time.Now(), of: fingerprint(want.only(recoverable(want, seen)))}
}

// fingerprint tells one set of primaries from another.
func fingerprint(want Wanted) string {
	var b strings.Builder
	for _, g := range want.groups() {
		fmt.Fprintf(&b, "%d %s %d;", g, want.Primaries[g].Addr, want.Primaries[g].Timeline)
	}
	return b.String()
}
