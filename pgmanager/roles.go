package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// Roles maintains the roles and databases that Matriarch needs.
type Roles struct {
	host     *host.Host
	sessions *host.Sessions
	files    *settings.Files

	verified sync.Map // by role name: the last verifiedPassword
}

// verifiedPassword is a password, and a stored SCRAM verifier that is known to match it.
type verifiedPassword struct{ password, verifier string }

// hasPassword reports whether a role's stored SCRAM verifier matches the wanted password. It remembers a match, because
// the comparison is deliberately expensive.
func (r *Roles) hasPassword(want host.Role, verifier string) bool {
	pair := verifiedPassword{want.Password, verifier}
	if last, _ := r.verified.Load(want.Name); last != pair && !pgformat.VerifierMatches(verifier, want.Password) {
		return false
	}
	r.verified.Store(want.Name, pair)
	return true
}

// Ensure creates or repairs Matriarch's roles with their attributes and passwords, and makes sure that the maintenance
// database accepts connections. If no connection between nodes needs the superuser's password, Ensure does not revert a
// user's change of that password. A role that someone else controls is left unchanged and named in the error, and the
// other roles are still repaired.
//
// The configured passwords must be ASCII. PostgreSQL receives only their SCRAM verifiers. The verifiers are never part
// of a statement's text, which the server might log.
func (r *Roles) Ensure(ctx context.Context) error {
	pw := r.sessions.Passwords()
	return r.ensureRoles(ctx, pw, r.sessions.IsPasswordless.Load() || pw.IsStaged, pw.IsStaged)
}

// Repair restores the LOGIN and SUPERUSER attributes of Matriarch's superuser roles. It is the last resort when none of
// these roles can log in, and uses single-user mode, so the server must be stopped. Repair writes WAL, which would make
// any server diverge from a newer primary. The caller must therefore use it only on the group's most recent primary.
func (r *Roles) Repair(ctx context.Context) (err error) {
	defer errutil.WrapResult(&err, "could not repair Matriarch's database roles")
	if pid, ok := r.host.Postmaster.Running(); ok {
		return fmt.Errorf("%w (pid %d)", host.ErrRunning, pid)
	}
	if err := r.host.RemoveFile(r.host.DataPath("standby.signal")); err != nil {
		return err
	}
	var sql strings.Builder
	for _, name := range []string{r.host.Superuser, pgformat.ManagerRole} {
		role := pgformat.Role{Name: name, Attributes: "SUPERUSER LOGIN VALID UNTIL 'infinity'"}
		// One role suffices to log in. Ensure then reports the other.
		statement := "DO $$ BEGIN IF " + role.ObstacleSQL() + " IS NULL THEN " + role.EnsureSQL() + "; END IF; END $$"
		sql.WriteString(strings.ReplaceAll(statement, "\n", " ") + ";\n")
	}
	r.host.Log.Warn("repairing Matriarch's database roles, because PostgreSQL refused every login",
		"roles", r.host.Superuser+", "+pgformat.ManagerRole)
	return r.files.RunSingleUserToEnd(ctx, sql.String())
}

// SetPasswords changes the passwords of Matriarch's roles on a primary. Matriarch's own logins switch to the new
// passwords only after Sessions.UsePasswords.
func (r *Roles) SetPasswords(ctx context.Context, superuserPassword, replicationPassword string) error {
	return r.ensureRoles(ctx,
		host.Passwords{Superuser: superuserPassword, Replication: replicationPassword}, false, false)
}

func (r *Roles) ensureRoles(ctx context.Context, pw host.Passwords, keepSuper, keepOthers bool) error {
	return r.sessions.WithPeriodicConn(ctx, "create or update Matriarch's database roles", func(c *pgx.Conn) error {
		var errs []error
		for _, want := range r.host.ListRoles(pw) {
			// Before PostgreSQL 16, any role with CREATEROLE could take over the probe's role, and evade the audit.
			want.IsQuiet = want.Name == pgformat.ProbeRole && r.host.Tools().Version.Major() >= 16
			keepsPassword := keepOthers || keepSuper && want.Name == r.host.Superuser
			was, err := r.ensureRole(ctx, c, want, keepsPassword)
			if err == nil && was != "" {
				r.host.Log.Info("repaired a database role that Matriarch needs", "role", want.Name, "was", was)
			}
			if err == nil && want.Name == pgformat.ProbeRole {
				err = r.resetProbeSettings(ctx, c, want.Settings())
			}
			if err != nil && pgxutil.State(err) != pgformat.ReservedName {
				return err
			}
			errs = append(errs, err)
		}
		return errors.Join(append(errs, r.ensureMaintenanceDB(ctx, c))...)
	})
}

// resetProbeSettings replaces the parameters that ALTER ROLE has set for pgformat.ProbeRole, in all databases, with the
// wanted ones. The client probe must get the same settings as an application.
func (r *Roles) resetProbeSettings(ctx context.Context, c *pgx.Conn, wanted []string) error {
	const rows = "SELECT ctid FROM pg_db_role_setting WHERE setrole = '" + pgformat.ProbeRole + "'::regrole " +
		"AND setconfig <> $1"
	found, err := c.Exec(ctx, rows, wanted)
	if err != nil || found.RowsAffected() == 0 {
		return err
	}
	if err := pgxutil.ResumeLogging(ctx, c); err != nil {
		return err
	}
	// ALTER ROLE RESET would need each database's name, and would wait for a user's open transaction.
	reset, err := c.Exec(ctx,
		"UPDATE pg_db_role_setting SET setconfig = $1 WHERE ctid IN ("+rows+" FOR UPDATE SKIP LOCKED)", wanted)
	if reset.RowsAffected() > 0 {
		r.host.Log.Info("reset the parameters of a database role that Matriarch needs", "role", pgformat.ProbeRole)
	}
	return err
}

// ensureMaintenanceDB creates the maintenance database, or allows connections to it again.
func (r *Roles) ensureMaintenanceDB(ctx context.Context, c *pgx.Conn) error {
	var open bool
	err := c.QueryRow(ctx, "SELECT datallowconn FROM pg_database WHERE datname = $1", host.MaintenanceDB).Scan(&open)
	sql := "ALTER DATABASE " + host.MaintenanceDB + " ALLOW_CONNECTIONS true"
	switch {
	case errors.Is(err, pgx.ErrNoRows): // this session may be in template1
		sql = "CREATE DATABASE " + host.MaintenanceDB + " TEMPLATE template0 OWNER " +
			pgformat.QuoteIdent(r.host.Superuser)
	case err != nil || open:
		return err
	}
	if err := pgxutil.ResumeLogging(ctx, c); err != nil {
		return err
	}
	if _, err := c.Exec(ctx, sql); err != nil {
		return fmt.Errorf("database %s, which Matriarch needs, is missing or does not allow connections, "+
			"and repairing it failed: %w", host.MaintenanceDB, err)
	}
	r.host.Log.Info("repaired a database that Matriarch needs: it was missing or did not allow connections",
		"database", host.MaintenanceDB)
	return nil
}

// ensureRole creates or repairs a role. It returns a description of what was wrong with the role, or "" if nothing was.
// If keepsPassword is true, it does not change the password of an existing role.
func (r *Roles) ensureRole(
	ctx context.Context, c *pgx.Conn, want host.Role, keepsPassword bool,
) (defects string, err error) {
	var stored string
	err = c.QueryRow(ctx, `SELECT coalesce((SELECT rolpassword FROM pg_authid WHERE rolname = $1), ''), concat_ws(', ',
			CASE WHEN 'LOGIN' = ANY ($2) AND NOT rolcanlogin THEN 'NOLOGIN' END,
			CASE WHEN 'SUPERUSER' = ANY ($2) AND NOT rolsuper THEN 'NOSUPERUSER'
				WHEN 'REPLICATION' = ANY ($2) AND NOT (rolsuper OR rolreplication) THEN 'NOREPLICATION' END,
			CASE WHEN rolcanlogin AND NOT rolsuper AND rolconnlimit >= 0 THEN 'CONNECTION LIMIT ' || rolconnlimit END,
			CASE WHEN rolcanlogin AND NOT $3 AND rolvaliduntil < 'infinity' THEN 'VALID UNTIL ' || rolvaliduntil END,
			CASE WHEN `+pgformat.GetsSettingsSQL+` AND (rolconfig @> $4) IS NOT TRUE THEN 'wrong parameters' END,
			CASE WHEN NOT rolsuper THEN `+want.ObstacleSQL()+` END)
		FROM pg_roles WHERE rolname = $1`,
		want.Name, strings.Fields(want.Attributes), keepsPassword, want.Settings()).Scan(&stored, &defects)
	isMissing := errors.Is(err, pgx.ErrNoRows)
	setsPassword := want.Password != "" && (isMissing || !keepsPassword)
	switch {
	case isMissing:
		defects = "missing"
	case err != nil:
		return "", err
	case setsPassword && !r.hasPassword(want, stored):
		defects = strings.TrimPrefix(defects+", wrong password", ", ")
	case defects == "":
		return "", nil
	}
	if err := pgxutil.ResumeLogging(ctx, c); err != nil {
		return "", err
	}
	return defects, pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, want.EnsureSQL()); err != nil || !setsPassword {
			return err
		}
		return host.StorePassword(ctx, tx, want.Name, want.Password)
	})
}

const (
	duplicateDatabase     = "42P04"
	uniqueViolation       = "23505"
	insufficientPrivilege = "42501"
)

// EnsureDatabase creates a database if it is missing, and records the name in a table. A recorded database is never
// created again, so a database that a user has dropped stays dropped.
func (r *Roles) EnsureDatabase(ctx context.Context, name string) error {
	return r.sessions.WithConn(ctx, "create or verify database "+name, func(c *pgx.Conn) error {
		var made, there bool
		_, err := c.Exec(ctx, pgformat.GuardSchemaSQL)
		if err == nil {
			err = c.QueryRow(ctx, pgformat.IsDatabaseRecordedSQL, name).Scan(&made)
		}
		if pgxutil.State(err) == pgformat.UndefinedTable {
			_, err = c.Exec(ctx, pgformat.CreateDatabasesTableSQL)
		}
		if err != nil || made {
			return err
		}
		if err := c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)",
			name).Scan(&there); err != nil {
			return err
		}
		if !there {
			_, err = c.Exec(ctx, "CREATE DATABASE "+pgformat.QuoteIdent(name))
			if code := pgxutil.State(err); err != nil && code != duplicateDatabase && code != uniqueViolation {
				return err // The two ignored codes mean that another session has just created the database.
			}
		}
		_, err = c.Exec(ctx, pgformat.RecordDatabaseSQL, name)
		return err
	})
}

// ListDatabases lists the databases that allow connections.
func (r *Roles) ListDatabases(ctx context.Context) (names []string, err error) {
	err = r.sessions.WithQuietConn(ctx, "list databases", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT array_agg(datname::text ORDER BY datname) FROM pg_database WHERE datallowconn").
			Scan(&names)
	})
	return names, err
}
