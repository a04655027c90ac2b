package citus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// Each database has its own metadata, so a request for several databases is not atomic. The functions in this file find
// the objections of all databases before the first one is changed. They change nothing, so any node may call them.

// drainTrialTimeout bounds the trial of a drain, during which the addresses in pg_dist_node cannot be updated.
const drainTrialTimeout = 5 * time.Second

// MetadataSyncTimeout is how long a check waits for the Citus maintenance daemon. That daemon syncs the workers'
// metadata some seconds after each change of primary.
const MetadataSyncTimeout = 30 * time.Second

var errNotInSync = errors.New("not in sync: see 'matriarch citus status'")

// checkEachDatabase calls check with a session on the coordinator in each database, and joins the errors. It repeats a
// check while Citus is syncing the metadata.
func (adm *Admin) checkEachDatabase(
	ctx context.Context, wants []plan.Wanted, check func(context.Context, plan.Wanted, *metadata.Session) error,
) error {
	var errs []error
	deadline := time.Now().Add(MetadataSyncTimeout)
	for _, want := range wants {
		checkDatabase := func(ctx context.Context, s *metadata.Session) error { return check(ctx, want, s) }
		err := adm.planOnCoordinator(ctx, 0, want, checkDatabase)
		for errors.Is(err, errNotInSync) && time.Now().Before(deadline) && poll.Sleep(ctx, time.Second) {
			err = adm.planOnCoordinator(ctx, 0, want, checkDatabase)
		}
		errs = append(errs, metadata.Wrap(err, "database %s", want.Database))
	}
	return errors.Join(errs...)
}

// checkGroupsInSync returns an error if Citus cannot change the metadata now, because a registered group other than
// skipGroup has no primary or is not in sync.
func checkGroupsInSync(want plan.Wanted, coordinator plan.Actual, skipGroup fsm.GroupID) error {
	var errs []error
	for _, r := range coordinator.Rows {
		switch p, isManaged := want.Primaries[r.Group]; {
		case !r.IsPrimary() || !r.Active || !r.HasMetadata || r.Group == skipGroup:
		case isManaged && p.Addr.IsZero():
			errs = append(errs, noPrimaryError(r.Group))
		case !r.Synced:
			errs = append(errs, fmt.Errorf("the metadata of group %d is %w", r.Group, errNotInSync))
		}
	}
	return errors.Join(errs...)
}

func noPrimaryError(g fsm.GroupID) error {
	return message.Errorf("group %d has no primary:"+
		"\nHINT: start its nodes, or if its data is lost permanently, run 'matriarch citus remove-group %[1]d "+
		"--accept-data-loss'", g)
}

func checkRegistered(coordinator plan.Actual, groups []fsm.GroupID) error {
	for _, g := range groups {
		if _, ok := coordinator.PrimaryRow(g); !ok {
			return fmt.Errorf("group %d is not registered in pg_dist_node", g)
		}
	}
	return nil
}

// checkRowsCanChange returns an error unless the groups are registered and Citus can change their pg_dist_node rows
// now.
func checkRowsCanChange(ctx context.Context, q metadata.Querier, want plan.Wanted, groups []fsm.GroupID) error {
	a, err := metadata.Observe(ctx, q)
	if err == nil {
		err = checkRegistered(a, groups)
	}
	if err != nil {
		return err
	}
	return checkGroupsInSync(want, a, fsm.NoGroup)
}

// CheckUndrain returns the errors with which Undrain would fail in the given databases.
func (adm *Admin) CheckUndrain(ctx context.Context, wants []plan.Wanted, groups []fsm.GroupID) error {
	err := adm.checkEachDatabase(ctx, wants, func(ctx context.Context, want plan.Wanted, s *metadata.Session) error {
		return checkRowsCanChange(ctx, s, want, groups)
	})
	return metadata.Wrap(err, "cannot allow new shards on %s", NameGroups(groups))
}

// CheckDrain returns the errors with which Drain would fail in the given databases. It starts each drain in a
// transaction that it rolls back. A trial that exceeds drainTrialTimeout is no objection, because Drain plans without
// a lock on pg_dist_node, and so can take longer.
func (adm *Admin) CheckDrain(ctx context.Context, wants []plan.Wanted, groups []fsm.GroupID, o RebalanceOptions) error {
	o.Strategy = "by_shard_count" // A drain moves the same shards with any strategy, and this one queries no worker.
	err := adm.checkEachDatabase(ctx, wants, func(ctx context.Context, want plan.Wanted, s *metadata.Session) error {
		if err := checkRowsCanChange(ctx, s, want, groups); err != nil {
			return err
		}
		if err := adm.checkTableFunctions(ctx, want); err != nil {
			return err
		}
		trialCtx, cancel := context.WithTimeout(ctx, adm.Dialer.Scale(drainTrialTimeout))
		defer cancel()
		tx, err := s.Begin(trialCtx)
		if err != nil {
			return err
		}
		defer tx.Rollback(trialCtx) //nolint:errcheck // The session is closed next.
		const closeGroups = "UPDATE pg_dist_node SET shouldhaveshards = false WHERE groupid = ANY ($1::text::int[])"
		if _, err := tx.Exec(trialCtx, closeGroups, "{"+joinGroups(groups, ",")+"}"); err != nil {
			return err
		}
		_, err = startDrain(trialCtx, tx, groups, o)
		if trialCtx.Err() != nil {
			return ctx.Err()
		}
		return err
	})
	return metadata.Wrap(err, "cannot drain %s", NameGroups(groups))
}

// CheckRebalance returns the errors with which Rebalance would fail in the given databases. It starts each rebalance in
// a transaction that it rolls back.
func (adm *Admin) CheckRebalance(ctx context.Context, wants []plan.Wanted, o RebalanceOptions) error {
	err := adm.checkEachDatabase(ctx, wants, func(ctx context.Context, want plan.Wanted, s *metadata.Session) error {
		a, err := metadata.Observe(ctx, s)
		if err == nil {
			err = checkGroupsInSync(want, a, fsm.NoGroup)
		}
		if err != nil {
			return err
		}
		tx, err := s.Begin(ctx)
		if err != nil {
			return err
		}
		defer tx.Rollback(ctx) //nolint:errcheck // The session is closed next.
		_, err = startRebalance(ctx, tx, o, false)
		return err
	})
	return metadata.Wrap(err, "cannot start a rebalance")
}

// CheckReadyForRemoval returns an error if Citus cannot remove group g now, because a group that it must reach has no
// primary or is not in sync. Group g itself must be reachable only if it has placements, such as reference tables.
func (adm *Admin) CheckReadyForRemoval(ctx context.Context, wants []plan.Wanted, g fsm.GroupID) error {
	err := adm.checkEachDatabase(ctx, wants, func(ctx context.Context, want plan.Wanted, s *metadata.Session) error {
		a, err := metadata.Observe(ctx, s)
		if err != nil {
			return err
		}
		var hasPlacements bool
		const sql = "SELECT EXISTS (SELECT FROM pg_dist_placement WHERE groupid = $1::int)"
		if err := s.QueryRow(ctx, sql, int(g)).Scan(&hasPlacements); err != nil {
			return err
		}
		if hasPlacements {
			return checkGroupsInSync(want, a, fsm.NoGroup)
		}
		return checkGroupsInSync(want, a, g)
	})
	return metadata.Wrap(err, "cannot remove group %d", g)
}
