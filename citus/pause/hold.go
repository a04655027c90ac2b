package pause

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/citus/metadata"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
)

const (
	attemptTimeout  = 400 * time.Millisecond // short, because new statements queue behind a waiting lock request
	attemptInterval = 2 * time.Second        // counted from the end of a failed attempt
	pollInterval    = 20 * time.Millisecond
	forceRounds     = 3
)

// errLockTimeout means that one attempt did not get a lock in time.
var errLockTimeout = errors.New("timed out waiting for a lock on the Citus metadata")

// Hold pauses clients by taking the Citus metadata locks on all nodes. If it cannot get all of the locks, it keeps
// none.
//
// In PostgreSQL, a waiting lock request blocks all later requests, and would stall clients. Hold therefore requests the
// locks only when no long-running transaction holds a conflicting lock, and waits 2 s after a failed attempt. When
// Options.LockTimeout has passed, it returns a *Blocked error, or terminates the blocking sessions if Options.Force is
// set. After an error, all locks are released and the Pause cannot be used again.
func (p *Pause) Hold(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase != prepared {
		return fmt.Errorf("cannot pause queries to group %d: the pause was already started or cancelled", p.group)
	}
	ctx, cancel := p.withLifetime(ctx)
	defer cancel()
	p.holdsGate = true
	p.pool.Gate.BeginPause()
	if err := p.acquire(ctx); err != nil {
		p.release()
		return fmt.Errorf("could not pause %s: %w", p.describeQueries(), err)
	}
	p.phase = held
	go p.keepAlive()
	return nil
}

func (p *Pause) acquire(ctx context.Context) error {
	start := time.Now()
	deadline := start.Add(p.opts.LockTimeout)
	var failed time.Time                // end of the last attempt
	var lastBlockers []metadata.Blocker // the user transactions that were last seen blocking
	for {
		found, err := p.findBlockers(ctx)
		if err != nil && ctx.Err() == nil {
			return err
		}
		if others := metadata.UserBlockers(found); len(others) > 0 {
			lastBlockers = others
		}
		now := time.Now()
		switch {
		case ctx.Err() != nil || now.After(deadline):
			blocked := &Blocked{Waited: now.Sub(start).Round(time.Millisecond), Blockers: lastBlockers}
			if p.opts.Force && ctx.Err() == nil {
				return p.terminateBlockersAndLock(ctx, blocked)
			}
			return errors.Join(blocked, ctx.Err())
		case len(found) == 0 && now.Sub(failed) >= attemptInterval && p.pool.Gate.IsIdle():
			if err := p.tryLockAll(ctx); !errors.Is(err, errLockTimeout) {
				return err
			}
			failed = time.Now()
			continue
		}
		poll.Sleep(ctx, pollInterval)
	}
}

// tryLockAll requests the locks on all nodes concurrently. If one request fails, it releases the other locks: a partial
// pause would block clients to no purpose, and could deadlock them across nodes.
func (p *Pause) tryLockAll(ctx context.Context) error {
	errs := p.forEachParticipant(func(s *participant) error { return p.begin(ctx, s) })
	if len(errs) == 0 {
		p.lockedAt = time.Now()
		errs = p.forEachParticipant(func(s *participant) error { return p.lock(ctx, s) })
		p.timings.Lock = time.Since(p.lockedAt)
	}
	if len(errs) == 0 {
		return nil
	}
	grace := p.pool.Dialer.Scale(metadata.CancelGrace)
	errs = append(errs, p.forEachParticipant(func(s *participant) error { return s.rollback(ctx, grace) })...)
	permanent := slices.DeleteFunc(slices.Clone(errs), func(err error) bool { return errors.Is(err, errLockTimeout) })
	return cmp.Or(errors.Join(permanent...), errors.Join(errs...))
}

// begin opens the transaction that will hold the pause's lock on one node, and checks that no Raft leader of a higher
// term has written there. No client has to wait yet. The transaction will commit asynchronously, because one slow
// standby would otherwise delay all clients. Losing that commit is harmless, because the leader can always derive the
// pg_dist_node rows from the cluster state again.
func (p *Pause) begin(ctx context.Context, s *participant) error {
	tx, err := s.Begin(ctx)
	if err != nil {
		return fmt.Errorf("starting a transaction: %w", err)
	}
	s.tx = tx
	const settings = `SELECT set_config('lock_timeout', $1, true),
		set_config('idle_in_transaction_session_timeout', $2, true),
		set_config('synchronous_commit', 'local', true), set_config('citus.enable_version_checks', 'off', true)`
	lockTimeout := fmt.Sprintf("%dms", (attemptTimeout + p.opts.Grace).Milliseconds())
	// A session that has its lock stays idle while the other sessions wait for their locks.
	idleTimeout := fmt.Sprintf("%dms", (p.pool.Dialer.Scale(idleSessionTimeout) + p.opts.Grace).Milliseconds())
	if _, err := tx.Exec(ctx, settings, lockTimeout, idleTimeout); err != nil {
		return fmt.Errorf("setting the lock and idle timeouts: %w", err)
	}
	return markRetryable(metadata.ClaimTerm(ctx, tx, p.term))
}

func (p *Pause) lock(ctx context.Context, s *participant) error {
	var err error
	if p.opts.Mode == ModeGroup {
		const pause = `SELECT citus_pause_node_within_txn(nodeid, false, 0) FROM pg_dist_node WHERE groupid = $1::int
			AND noderole = 'primary'`
		_, err = s.tx.Exec(ctx, pause, int(p.group))
	} else {
		_, err = s.tx.Exec(ctx, "LOCK TABLE pg_catalog.pg_dist_node IN ACCESS EXCLUSIVE MODE")
	}
	return metadata.Wrap(markRetryable(err), "locking the Citus metadata")
}

// markRetryable wraps err in errLockTimeout if err is a lock timeout or a deadlock. After that error, the caller
// requests the locks again.
func markRetryable(err error) error {
	const lockNotAvailable, deadlock = "55P03", "40P01"
	switch pgxutil.State(err) {
	case lockNotAvailable, deadlock:
		return fmt.Errorf("%w: %w", errLockTimeout, err)
	}
	return err
}

// terminateBlockersAndLock terminates the blocking sessions and requests the locks again at once, up to forceRounds
// times.
func (p *Pause) terminateBlockersAndLock(ctx context.Context, blocked *Blocked) error {
	blockers := blocked.Blockers
	for range forceRounds {
		for _, b := range blockers {
			ended, err := b.Terminate(ctx)
			if err != nil {
				return err
			}
			if ended {
				p.ended = append(p.ended, b)
			}
		}
		err := p.waitUntilUnblocked(ctx)
		if err == nil {
			err = p.tryLockAll(ctx)
		}
		if !errors.Is(err, errLockTimeout) {
			return err
		}
		found, err := p.findBlockers(ctx)
		if err != nil {
			return err
		}
		if others := metadata.UserBlockers(found); len(others) > 0 {
			blockers = others
		}
	}
	blocked.Blockers = blockers
	return blocked
}

// waitUntilUnblocked waits up to one second for the terminated sessions to exit.
func (p *Pause) waitUntilUnblocked(ctx context.Context) error {
	deadline := time.Now().Add(time.Second)
	for ; time.Now().Before(deadline) && ctx.Err() == nil; poll.Sleep(ctx, pollInterval) {
		found, err := p.findBlockers(ctx)
		if err != nil || len(found) == 0 {
			return err
		}
	}
	return errors.Join(errLockTimeout, ctx.Err())
}
