package pgmanager

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/host"
)

// isSyncCommitOff is the condition for a row of pg_subscription, which stores the value as the user has spelled it.
const isSyncCommitOff = `lower(subsynccommit) IN ('off', 'false', 'no', '0')`

// isShardMove is the condition for a subscription of a shard move or split, for each of which Citus first creates a
// role.
const isShardMove = `(subname ~ '^citus_shard_(move|split)_subscription_[0-9]+_[0-9]+$' AND EXISTS (
	SELECT FROM pg_roles WHERE rolname = replace(subname, '_subscription_', '_subscription_role_')))`

// asyncSubscriptionsSQL lists the subscriptions that have PostgreSQL's default synchronous_commit=off. A database's
// name is read as bytes, because it can have any encoding.
//
// The query skips the subscriptions of Citus' shard moves and splits. They lose no row, because a move ends with a
// two-phase commit on its target, which waits for the target's standbys.
const asyncSubscriptionsSQL = `SELECT s.oid, replace(datname::text, E'\\', E'\\\\')::bytea
	FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid
	WHERE ` + isSyncCommitOff + ` AND (subenabled OR datallowconn) AND NOT ` + isShardMove + `
	ORDER BY datname, subname`

// asyncSubscription is a row of asyncSubscriptionsSQL.
type asyncSubscription struct {
	OID      uint32
	Database []byte
}

// MakeSubscriptionsSynchronous changes synchronous_commit from off to on for the subscriptions of a primary. With off,
// an apply worker confirms rows to its publisher that no standby has, and the publisher never sends them again. Running
// workers use the new value from their next transaction. The result describes the changed subscriptions, even if
// others have failed.
//
// The change does not wait for a standby, so it also stops the workers of a primary that is already cut off.
func (s *Server) MakeSubscriptionsSynchronous(ctx context.Context) (changed []string, err error) {
	var found []asyncSubscription
	err = s.sessions.WithPeriodicConn(ctx, "list the subscriptions", func(c *pgx.Conn) error {
		return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) (err error) {
			// DROP SUBSCRIPTION can lock the catalog for as long as it waits for a publisher or a standby.
			if _, err := tx.Exec(ctx, "LOCK pg_subscription IN ACCESS SHARE MODE NOWAIT"); err != nil {
				return err
			}
			rows, _ := tx.Query(ctx, asyncSubscriptionsSQL)
			found, err = pgx.CollectRows(rows, pgx.RowToStructByPos[asyncSubscription])
			return err
		})
	})
	for _, sub := range found {
		var name string
		database := string(sub.Database)
		alterErr := s.sessions.InDatabase(ctx, "alter a subscription in database "+database, database,
			func(c *pgx.Conn) (err error) {
				name, err = setSyncCommitOn(ctx, c, sub.OID)
				return err
			}, configureForSubscriptions)
		if alterErr == nil {
			changed = append(changed, name+" in database "+database)
		} else if !errors.Is(alterErr, pgx.ErrNoRows) {
			err = errors.Join(err, alterErr)
		}
	}
	return changed, err
}

func configureForSubscriptions(cfg *pgx.ConnConfig) {
	// The session gives up before PostgreSQL looks for a deadlock, and could cancel the other side.
	cfg.RuntimeParams["lock_timeout"] = "200ms"
	// Before PostgreSQL 17, only this setting disables event triggers.
	cfg.RuntimeParams["session_replication_role"] = "replica"
}

// setSyncCommitOn alters one subscription in the session's database, and returns its name. The error is pgx.ErrNoRows
// if a user has dropped the subscription or has chosen another value in the meantime.
func setSyncCommitOn(ctx context.Context, c *pgx.Conn, oid uint32) (name string, err error) {
	err = pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		// Without this lock, a user's simultaneous ALTER SUBSCRIPTION fails with "tuple concurrently updated". The
		// lock is optional, because the creation of another subscription can keep it unavailable for minutes.
		err := pgx.BeginFunc(ctx, tx, func(savepoint pgx.Tx) error {
			_, err := savepoint.Exec(ctx, "LOCK pg_subscription IN SHARE ROW EXCLUSIVE MODE NOWAIT")
			return err
		})
		if err != nil && !host.IsLockTimeout(err) {
			return err
		}
		const nameSQL = "SELECT subname FROM pg_subscription WHERE oid = $1 AND " + isSyncCommitOff
		if err := tx.QueryRow(ctx, nameSQL, oid).Scan(&name); err != nil {
			return err
		}
		_, err = tx.Exec(ctx, "ALTER SUBSCRIPTION "+pgx.Identifier{name}.Sanitize()+" SET (synchronous_commit = on)")
		return err
	})
	return name, err
}

// HasEnabledSubscriptions reports whether the server connects to a publisher once it is a primary. The subscriptions of
// Citus' shard moves do not count.
func (s *Server) HasEnabledSubscriptions(ctx context.Context) (found bool, err error) {
	const query = "SELECT EXISTS (SELECT FROM pg_subscription WHERE subenabled AND NOT " + isShardMove + ")"
	err = s.sessions.WithQuietConn(ctx, "list the subscriptions", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, query).Scan(&found)
	})
	return found, err
}
