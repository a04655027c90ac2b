package citus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
)

// Citus logs in to other nodes as the session's role, with that role's row in pg_dist_authinfo. It never copies these
// rows, so each database of each group needs its own.

// hidePasswords keeps the members of pg_read_all_data from reading pg_dist_authinfo, directly or through pg_statistic.
// Row security does not affect superusers, or the scans with which Citus reads its catalog.
func hidePasswords(ctx context.Context, tx pgx.Tx) error {
	exposed, err := tx.Exec(ctx, "SELECT FROM pg_class WHERE oid = 'pg_dist_authinfo'::regclass AND NOT relrowsecurity")
	if err == nil && exposed.RowsAffected() > 0 {
		_, err = tx.Exec(ctx, `ALTER TABLE pg_dist_authinfo ENABLE ROW LEVEL SECURITY, ALTER authinfo SET STATISTICS 0;
			DELETE FROM pg_statistic WHERE starelid = 'pg_dist_authinfo'::regclass`)
	}
	return metadata.Wrap(err, "could not enable row security on pg_dist_authinfo")
}

// changeAuthinfo runs change in a transaction that excludes other writers of pg_dist_authinfo, but no readers. The Raft
// leader copies a row to the workers as soon as the coordinator has it, and would collide with the row's own writer.
func changeAuthinfo(ctx context.Context, c *pgx.Conn, change func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "LOCK pg_dist_authinfo IN SHARE ROW EXCLUSIVE MODE"); err != nil {
			return metadata.Wrap(err, "could not lock pg_dist_authinfo")
		}
		return change(tx)
	})
}

// writeAuthinfo stores a role's row for all nodes, or deletes it if info is empty. It sends the row as COPY data,
// because statements and their parameters can appear in the server log and in the statistics of extensions.
func writeAuthinfo(ctx context.Context, tx pgx.Tx, role, info string) error {
	var have string
	const current = `SELECT coalesce((SELECT authinfo FROM pg_dist_authinfo WHERE rolename = $1 AND nodeid = 0), '')
		FROM set_config('log_error_verbosity', 'terse', true)` // A more verbose error would show the password.
	err := tx.QueryRow(ctx, current, role).Scan(&have)
	if err == nil && have != info {
		_, err = tx.Exec(ctx, "DELETE FROM pg_dist_authinfo WHERE rolename = $1 AND nodeid = 0", role)
	}
	if err == nil && have != info && info != "" {
		table, columns := pgx.Identifier{"pg_catalog", "pg_dist_authinfo"}, []string{"nodeid", "rolename", "authinfo"}
		_, err = tx.CopyFrom(ctx, table, columns, pgx.CopyFromRows([][]any{{0, role, info}}))
	}
	return metadata.Wrap(err, "could not store the password of role %s in pg_dist_authinfo", role)
}

// StoreLocalPassword stores the password with which a role connects to other nodes, only in the session's database. It
// does nothing if Citus is not installed there, or the password is already stored.
func StoreLocalPassword(ctx context.Context, c *pgx.Conn, role, password string) error {
	var installed bool
	if err := c.QueryRow(ctx, hasCitusSQL).Scan(&installed); err != nil || !installed {
		return err
	}
	info := pgformat.Conninfo{"password": password}.String()
	return changeAuthinfo(ctx, c, func(tx pgx.Tx) error { return writeAuthinfo(ctx, tx, role, info) })
}

// copyPasswords copies the rows of pg_dist_authinfo from one primary's database to another. It changes no existing
// row, and omits the roles that the target does not have.
func (r *round) copyPasswords(ctx context.Context, from, to plan.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	source, sourceErr := r.session(ctx, from)
	target, err := r.session(ctx, to)
	if err = errors.Join(sourceErr, err); err != nil {
		return err
	}
	var infos map[string]string
	err = source.QueryRow(ctx, "SELECT json_object_agg(rolename, authinfo) FROM pg_dist_authinfo WHERE nodeid = 0").
		Scan(&infos)
	if err != nil {
		return fmt.Errorf("could not read pg_dist_authinfo in database %s: %w", from.Database, err)
	}
	if err := pgxutil.ResumeLogging(ctx, target.Conn); err != nil {
		return err
	}
	return changeAuthinfo(ctx, target.Conn, func(tx pgx.Tx) error {
		roles, err := metadata.Collect(ctx, tx, func(name *string) []any { return []any{name} },
			`SELECT rolname::text FROM pg_roles WHERE rolname = ANY ($1::text[]) AND NOT `+pgformat.IsOwnRoleSQL+`
			AND rolname NOT IN (SELECT rolename FROM pg_dist_authinfo)`, slices.Collect(maps.Keys(infos)))
		for i := 0; i < len(roles) && err == nil; i++ {
			err = writeAuthinfo(ctx, tx, roles[i], infos[roles[i]])
		}
		return err
	})
}

// copyPasswordsToWorkers gives each registered worker the coordinator's passwords that are missing there.
func (r *round) copyPasswordsToWorkers(ctx context.Context) {
	primaries := r.want.PrimaryEndpoints()
	for _, g := range r.recoverable() {
		isMissing := func(role string) bool { return !slices.Contains(r.seen[g].RolesWithPassword, role) }
		if slices.ContainsFunc(r.seen[0].RolesWithPassword, isMissing) {
			r.errs = append(r.errs, r.copyPasswords(ctx, primaries[0], primaries[g]))
		}
	}
}

// copyPasswordsToNewDatabase gives the coordinator's new database the passwords of its other databases, in the order of
// their names. After an error, the next round tries again.
func (r *round) copyPasswordsToNewDatabase(ctx context.Context) (err error) {
	to := r.want.PrimaryEndpoints()[0]
	if !r.awaitsPasswords[to.Database] {
		return nil
	}
	for _, database := range slices.Sorted(maps.Keys(r.published)) {
		if database == to.Database {
			continue
		}
		const noDatabase, noTable = "3D000", "42P01" // That database is not prepared yet, or was dropped.
		copyErr := r.copyPasswords(ctx, plan.Endpoint{Addr: to.Addr, Database: database}, to)
		if code := pgxutil.State(copyErr); code != noDatabase && code != noTable {
			err = errors.Join(err, copyErr)
		}
	}
	r.awaitsPasswords[to.Database] = err != nil
	return err
}

// SetPassword stores the password with which a role connects between nodes, on the primary of every group of one
// database. It changes nothing unless all groups have a primary, and the coordinator can log in to them with the
// password. The role's own password does not change.
func (adm *Admin) SetPassword(ctx context.Context, want plan.Wanted, role, password string) error {
	groups := slices.DeleteFunc(want.Groups(), want.IsRetired)
	if i := slices.IndexFunc(groups, func(g fsm.GroupID) bool { return want.Primaries[g].Addr.IsZero() }); i >= 0 {
		return fmt.Errorf("group %d has no primary", groups[i])
	}
	info := pgformat.Conninfo{"password": password}.String()
	for _, g := range groups { // The coordinator is the first.
		at := want.Primaries[g].Addr
		err := adm.Dialer.Inspect(ctx, at, want.Database, func(ctx context.Context, c *pgx.Conn) error {
			return changeAuthinfo(ctx, c, func(tx pgx.Tx) error {
				if err := checkOperatorRole(ctx, tx, role); err != nil {
					return err
				}
				if err := writeAuthinfo(ctx, tx, role, info); err != nil || g != 0 {
					return err
				}
				return checkLogins(ctx, tx, want, groups, role)
			})
		})
		if err != nil {
			return fmt.Errorf("group %d: %w", g, err)
		}
	}
	return nil
}

// checkOperatorRole returns an error unless the role exists, and Matriarch does not maintain its password.
func checkOperatorRole(ctx context.Context, tx pgx.Tx, role string) error {
	var isOwn bool
	err := tx.QueryRow(ctx, "SELECT "+pgformat.IsOwnRoleSQL+" FROM pg_roles WHERE rolname = $1", role).Scan(&isOwn)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return fmt.Errorf("role %s does not exist", role)
	case isOwn:
		return message.Errorf("role %s is Matriarch's:\nHINT: change its password with 'matriarch password rotate'",
			role)
	}
	return err
}

// checkLogins returns an error unless Citus can connect to the primaries of the groups as the role.
func checkLogins(ctx context.Context, tx pgx.Tx, want plan.Wanted, groups []fsm.GroupID, role string) error {
	_, err := tx.Exec(ctx, "SET LOCAL ROLE "+pgformat.QuoteIdent(role))
	for i := 0; i < len(groups) && err == nil; i++ {
		var connects bool
		at := want.Primaries[groups[i]].Addr
		err = tx.QueryRow(ctx, checkConnectionSQL, at.Host, at.Port).Scan(&connects)
		if err == nil && !connects {
			err = message.Errorf("role %s cannot log in to %s with this password, so it was not stored:"+
				"\nHINT: see that server's PostgreSQL log; ALTER ROLE changes the password itself", role, at)
		}
	}
	return err
}
