package metadata

import (
	"context"
	"errors"
	"slices"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
)

// inheritedSQL lists the prepared transactions that a server has restored from WAL. No backend has ever run them there,
// so their virtual transaction IDs begin with -1. Citus may be about to commit any other prepared transaction, and
// would report a failure if that transaction had vanished.
const inheritedSQL = `SELECT gid, database FROM pg_prepared_xacts WHERE starts_with(gid, 'citus_') AND transaction IN (
	SELECT transactionid FROM pg_locks WHERE starts_with(virtualtransaction, '-1/')) ORDER BY prepared`

// recordedSQL selects the gids that have a commit record. A record is invisible while its transaction waits for a
// standby. A record with an outer_xid depends on another transaction, and is left to Citus.
const recordedSQL = `SELECT gid FROM pg_dist_transaction t WHERE groupid = $1::int AND gid = ANY ($2::text[])
	AND coalesce(to_jsonb(t) ->> 'outer_xid', '0') = '0'`

// CommitInherited commits, on the new primary of worker group g, the prepared transactions that their initiators have
// committed. Queries would not see these rows otherwise, so the caller must not publish the primary's address before.
// CommitInherited rolls nothing back and deletes no commit record, so it needs no proof of who is primary.
//
// The argument primary is an open session with any database of the new primary, or nil. The function open returns the
// session with an initiator. Without inherited transactions, CommitInherited runs one query.
func (d *Dialer) CommitInherited(
	ctx context.Context, want plan.Wanted, g fsm.GroupID, primary *Session,
	open func(context.Context, plan.Endpoint) (Querier, func(), error),
) error {
	inherited, err := d.listInherited(ctx, want.Primaries[g].Addr, primary)
	gids := map[plan.Endpoint][]string{} // by initiator
	for _, x := range inherited {
		initiator, isCitus := x.Initiator()
		at := plan.Endpoint{Addr: want.Primaries[initiator].Addr, Database: x.Database}
		isManaged := x.Database == want.Database || slices.Contains(want.Databases, x.Database)
		if isCitus && isManaged && !at.Addr.IsZero() {
			gids[at] = append(gids[at], x.GID)
		}
	}
	var all Parallel
	for at := range gids {
		all.Go(func() error {
			initiator, closeSession, err := open(ctx, at)
			if err != nil {
				return err
			}
			defer closeSession()
			column := func(gid *string) []any { return []any{gid} }
			recorded, err := Collect(ctx, initiator, column, recordedSQL, int(g), gids[at])
			if err != nil || len(recorded) == 0 {
				return err
			}
			return d.commitPrepared(ctx, want.Primaries[g].Addr, at.Database, recorded)
		})
	}
	return Wrap(errors.Join(append(all.Wait(), err)...), "committing the prepared transactions of group %d", g)
}

// listInherited uses the session s if that works, and otherwise opens one.
func (d *Dialer) listInherited(ctx context.Context, addr plan.Addr, s *Session) ([]plan.Prepared, error) {
	columns := func(x *plan.Prepared) []any { return []any{&x.GID, &x.Database} }
	if s != nil {
		if inherited, err := Collect(ctx, s, columns, inheritedSQL); err == nil {
			return inherited, nil
		}
	}
	q, closeSession, err := d.DialOnce(ctx, plan.Endpoint{Addr: addr, Database: "postgres"})
	if err != nil {
		return nil, err
	}
	defer closeSession()
	return Collect(ctx, q, columns, inheritedSQL)
}

// commitPrepared leaves the commits running if ctx ends. A commit whose wait for a standby is cancelled looks finished,
// so a recovery would delete its record, and the next primary could roll it back. For the same reason the session has
// no Raft term, which would make a later leader terminate it.
func (d *Dialer) commitPrepared(ctx context.Context, addr plan.Addr, database string, gids []string) error {
	c, err := d.Dial(ctx, 0, addr, database, CloseTimeout)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() {
		defer pgxutil.Close(c)
		var errs []error
		for _, gid := range gids {
			_, err := c.Exec(context.WithoutCancel(ctx), "COMMIT PREPARED "+pgformat.QuoteLiteral(gid))
			errs = append(errs, err)
		}
		done <- errors.Join(errs...)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
