package citus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

const (
	// A prepared transaction is undecided from this age, which is rounded. It is recent until recentSeconds.
	undecidedSeconds = 1
	recentSeconds    = 30
	maxRecoveryPause = 3 * time.Second
)

// errUnproven means that a server may not have been the primary during the whole recovery of prepared transactions. The
// recovery is then rolled back.
var errUnproven = errors.New("could not verify that the addresses in pg_dist_node point to primaries, not to standbys")

// recoverAll starts the recoveries that have work and are not running. If all succeed at once, it postpones the next
// ones. After a slow recovery, that is left to a later round, which finds little to do.
func (r *round) recoverAll(ctx context.Context, steps []plan.Step) {
	steps = slices.DeleteFunc(steps, func(s plan.Step) bool { return r.tasks[r.taskKey(s)] != nil })
	isComplete := len(steps) > 0 && len(steps) == len(r.recoverable())
	steps = slices.DeleteFunc(steps, func(s plan.Step) bool { return r.hasNothingToRecover(ctx, s.RunsOn()) })
	last := r.recovery[r.want.Database]
	if len(steps) > 0 {
		last.triedAt = time.Now()
	}
	if r.runTasks(ctx, steps...) && isComplete {
		last.at, last.fingerprint = time.Now(), r.recoverableFingerprint()
	}
	r.recovery[r.want.Database] = last
}

// recoverPrepared makes the primary of group g commit or roll back the distributed transactions that it left prepared
// on other nodes.
//
// Citus asks each node for its prepared transactions. If a node does not list a transaction, Citus assumes that the
// transaction has finished, and deletes its commit record. A standby may not have replayed the PREPARE yet, so asking a
// standby could lose an acknowledged commit. To prevent that, recoverPrepared temporarily marks every server that is
// not a verified primary as inactive, which makes Citus skip the server. It commits only if every server that Citus
// asked is afterwards still a primary on the same timeline.
func (r *round) recoverPrepared(ctx context.Context, g fsm.GroupID) error {
	mode := metadata.KeepRows // Unlike ChangeRows, this mode does not wait for the copy of a reference table.
	if rows := r.seen[g].Rows; len(listPassedOver(rows, plan.VerifiedGroups(r.want, rows, r.seen))) > 0 {
		mode = metadata.ChangeRows
	}
	err := r.write(ctx, g, mode, metadata.Routine, func(ctx context.Context, tx pgx.Tx) error {
		a, err := metadata.Observe(ctx, tx)
		if err != nil {
			return err
		}
		asked := plan.VerifiedGroups(r.want, a.Rows, r.seen)
		if !slices.Contains(asked, g) {
			return errUnproven
		}
		if r.BeforeRecovery != nil {
			r.BeforeRecovery(ctx)
		}
		if err := recoverFrom(ctx, tx, a.Rows, asked); err != nil {
			return err
		}
		observe := func(ctx context.Context, of fsm.GroupID, at plan.Endpoint) (plan.Actual, error) {
			if of == g {
				return metadata.Observe(ctx, tx)
			}
			return r.observe(ctx, at)
		}
		again, _ := r.Dialer.ObserveAll(ctx, r.want.RestrictTo(asked), observe)
		if !slices.Equal(plan.VerifiedGroups(r.want, a.Rows, again), asked) {
			return errUnproven
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("could not recover the prepared transactions of group %d: %w", g, err)
	}
	return nil
}

// hasNothingToRecover reports whether the primary of group g has no prepared transaction to resolve, and no commit
// record to delete. A recovery would then only write WAL.
func (r *round) hasNothingToRecover(ctx context.Context, g fsm.GroupID) bool {
	needsRecovery := func(x plan.Prepared) bool {
		initiator, isCitus := x.Initiator()
		mayBeAbandoned := x.Seconds < undecidedSeconds || slices.Contains(r.abandoned, x)
		return isCitus && initiator == g && x.Database == r.want.Database && mayBeAbandoned
	}
	for _, a := range r.seen {
		if slices.ContainsFunc(a.Prepared, needsRecovery) {
			return false
		}
	}
	s := r.existingSession(r.want.PrimaryEndpoints()[g])
	if s == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, r.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	records, err := s.Exec(ctx, "SELECT FROM pg_dist_transaction LIMIT 1")
	return err == nil && records.RowsAffected() == 0
}

// findUndecided reports the transactions of Citus that have been prepared for longer than a commit takes, and finds
// those among them that only a recovery will resolve. It runs no query unless there is such a transaction.
func (r *round) findUndecided(ctx context.Context) {
	byInitiator := map[fsm.GroupID][]plan.Prepared{}
	for _, a := range r.seen {
		for _, x := range a.Prepared {
			initiator, isCitus := x.Initiator()
			if !isCitus || x.Seconds < undecidedSeconds {
				continue
			}
			r.report.UndecidedIn = append(r.report.UndecidedIn, x.Database)
			r.report.IsUndecidedRecent = r.report.IsUndecidedRecent || x.Seconds < recentSeconds
			if x.Database == r.want.Database {
				byInitiator[initiator] = append(byInitiator[initiator], x)
			}
		}
	}
	for _, g := range r.recoverable() {
		if len(byInitiator[g]) > 0 {
			r.abandoned = append(r.abandoned, r.dropRunning(ctx, g, byInitiator[g])...)
		}
	}
}

// dropRunning removes the transactions that are still running on the primary of group g, for example because they wait
// for a standby. After an error it removes none, which is safe because Citus' recovery skips them too.
func (r *round) dropRunning(ctx context.Context, g fsm.GroupID, prepared []plan.Prepared) []plan.Prepared {
	s := r.existingSession(r.want.PrimaryEndpoints()[g])
	if s == nil {
		return prepared
	}
	ctx, cancel := context.WithTimeout(ctx, r.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	const sql = `SELECT format('citus_%s_%s_%s_', $1::int, process_id, transaction_number)
		FROM get_all_active_transactions() WHERE transaction_number <> 0`
	running, _ := metadata.Collect(ctx, s, func(prefix *string) []any { return []any{prefix} }, sql, int(g))
	return slices.DeleteFunc(prepared, func(x plan.Prepared) bool {
		return slices.ContainsFunc(running, func(prefix string) bool { return strings.HasPrefix(x.GID, prefix) })
	})
}

// recoverFrom runs recover_prepared_transactions against the primaries of the given groups only.
func recoverFrom(ctx context.Context, tx pgx.Tx, rows []plan.Row, groups []fsm.GroupID) error {
	const active = "UPDATE pg_dist_node SET isactive = $2 WHERE nodeid = ANY ($1::int[])"
	passedOver := listPassedOver(rows, groups)
	if len(passedOver) > 0 {
		if _, err := tx.Exec(ctx, active, passedOver, false); err != nil {
			return fmt.Errorf("temporarily deactivating the pg_dist_node rows of unverified primaries: %w", err)
		}
	}
	if _, err := tx.Exec(ctx, "SELECT recover_prepared_transactions()"); err != nil {
		return err
	}
	if len(passedOver) > 0 {
		if _, err := tx.Exec(ctx, active, passedOver, true); err != nil {
			return fmt.Errorf("reactivating the pg_dist_node rows of unverified primaries: %w", err)
		}
	}
	return nil
}

// listPassedOver returns the nodeids of the active primaries that belong to none of the groups.
func listPassedOver(rows []plan.Row, groups []fsm.GroupID) (nodeIDs []int32) {
	for _, r := range rows {
		if r.IsPrimary() && r.Active && !slices.Contains(groups, r.Group) {
			nodeIDs = append(nodeIDs, int32(r.NodeID))
		}
	}
	return nodeIDs
}

// observe reads the state and the Citus metadata of one primary through the pool's session.
func (p *Pool) observe(ctx context.Context, at plan.Endpoint) (plan.Actual, error) {
	s, err := p.session(ctx, at)
	if err != nil {
		return plan.Actual{}, err
	}
	a, err := p.Dialer.ObserveSession(ctx, s)
	a.Ready = a.Ready && a.AuthinfoHash == metadata.HashAuthinfo(p.Dialer.Authinfo())
	return a, err
}

// recoverable lists the groups that can take part in the recovery of prepared transactions. The primary of such a group
// is on the expected timeline and has the Citus metadata.
func (r *round) recoverable() []fsm.GroupID {
	return slices.DeleteFunc(r.want.Groups(), func(g fsm.GroupID) bool {
		a := r.seen[g]
		return !r.want.IsVerifiedPrimary(g, a) || a.LocalGroup != g || len(a.Rows) == 0
	})
}

func (r *round) recoverableFingerprint() string {
	return fingerprint(r.want.RestrictTo(r.recoverable()))
}

// recoveryDue reports whether prepared transactions should be recovered now. That is so when one is abandoned, when the
// recovery interval has passed, or when the set of primaries that can take part has changed since the last recovery.
// While an initiator cannot reach an abandoned transaction, the pause between attempts is a tenth of its age.
func (r *round) recoveryDue() bool {
	last := r.recovery[r.want.Database]
	isRetryDue := func(x plan.Prepared) bool {
		return time.Since(last.triedAt) >= min(time.Duration(x.Seconds)*time.Second/10, maxRecoveryPause)
	}
	return slices.ContainsFunc(r.abandoned, isRetryDue) ||
		last.fingerprint != r.recoverableFingerprint() || time.Since(last.at) >= r.Admin.RecoverEvery
}

// fingerprint returns a string that changes whenever the address or timeline of a primary in want changes.
func fingerprint(want plan.Wanted) string {
	var b strings.Builder
	for _, g := range want.Groups() {
		fmt.Fprintf(&b, "%d %s %d;", g, want.Primaries[g].Addr, want.Primaries[g].Timeline)
	}
	return b.String()
}
