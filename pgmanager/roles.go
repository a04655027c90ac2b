package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/pgsql"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// Roles maintains the roles and databases that Matriarch needs.
type Roles struct {
	host     *host.Host
	sessions *host.Sessions
	files    *settings.Files
	applier  *settings.Applier

	verified sync.Map // by role name: the last verifiedPassword
}

// verifiedPassword is a password, and a stored SCRAM verifier that is known to match it.
type verifiedPassword struct{ password, verifier string }

// hasPassword reports whether a role's stored SCRAM verifier matches the wanted password. It remembers a match, because
// the comparison is deliberately expensive.
func (r *Roles) hasPassword(want role, verifier string) bool {
	pair := verifiedPassword{want.password, verifier}
	if last, _ := r.verified.Load(want.name); last != pair && !host.VerifierMatches(verifier, want.password) {
		return false
	}
	r.verified.Store(want.name, pair)
	return true
}

// Ensure creates or repairs Matriarch's roles with their attributes and passwords, and makes sure that the maintenance
// database accepts connections. With Citus it also creates the role for connections between nodes. If no connection
// between nodes needs the superuser's password, Ensure does not revert a user's change of that password.
//
// The configured passwords must be ASCII. PostgreSQL receives only their SCRAM verifiers. The verifiers are never part
// of a statement's text, which the server might log.
func (r *Roles) Ensure(ctx context.Context) error {
	pw := r.sessions.Passwords()
	return r.ensureRoles(ctx, pw, r.applier.IsPasswordless() || pw.IsStaged, pw.IsStaged)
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
	sql.WriteString("DO $matriarch$ BEGIN ")
	for _, role := range []string{r.host.Superuser, pgconf.ManagerRole} {
		fmt.Fprintf(&sql, "IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = %s) THEN CREATE ROLE %[2]s; END IF; "+
			"ALTER ROLE %[2]s SUPERUSER LOGIN VALID UNTIL 'infinity'; ",
			pgconf.QuoteLiteral(role), pgconf.QuoteIdent(role))
	}
	sql.WriteString("END $matriarch$;\n")
	r.host.Log.Warn("repairing Matriarch's database roles, because PostgreSQL refused every login",
		"roles", r.host.Superuser+", "+pgconf.ManagerRole)
	return r.files.RunSingleUserToEnd(ctx, sql.String())
}

// SetPasswords changes the passwords of Matriarch's roles on a primary. Matriarch's own logins switch to the new
// passwords only after Sessions.UsePasswords.
func (r *Roles) SetPasswords(ctx context.Context, superuserPassword, replicationPassword string) error {
	return r.ensureRoles(ctx,
		host.Passwords{Superuser: superuserPassword, Replication: replicationPassword}, false, false)
}

func (r *Roles) ensureRoles(ctx context.Context, pw host.Passwords, keepSuper, keepOthers bool) error {
	return r.sessions.WithConn(ctx, "create or update Matriarch's database roles", func(c *pgx.Conn) error {
		for _, want := range []role{
			{r.host.Superuser, "SUPERUSER LOGIN CONNECTION LIMIT -1", pw.Superuser, keepSuper},
			{pgconf.ManagerRole, "SUPERUSER LOGIN CONNECTION LIMIT -1", pw.Superuser, keepOthers},
			{r.host.ReplicationUser, "LOGIN REPLICATION CONNECTION LIMIT -1", pw.Replication, keepOthers},
			{pgconf.ProbeRole, "LOGIN CONNECTION LIMIT -1", pw.Probe(), keepOthers},
		} {
			was, err := r.ensureRole(ctx, c, want)
			if err != nil {
				return err
			}
			if was != "" {
				r.host.Log.Info("repaired a database role that Matriarch needs", "role", want.name, "was", was)
			}
		}
		if err := r.resetProbeSettings(ctx, c); err != nil {
			return err
		}
		if err := r.ensureMaintenanceDB(ctx, c); err != nil || !r.host.Citus {
			return err
		}
		return ensureLinkRole(ctx, c)
	})
}

// resetProbeSettings removes the parameters that ALTER ROLE has set for pgconf.ProbeRole, in all databases. The client
// probe must get the same settings as an application.
func (r *Roles) resetProbeSettings(ctx context.Context, c *pgx.Conn) error {
	const rows = "SELECT ctid FROM pg_db_role_setting WHERE setrole = '" + pgconf.ProbeRole + "'::regrole"
	found, err := c.Exec(ctx, rows)
	if err != nil || found.RowsAffected() == 0 {
		return err
	}
	// ALTER ROLE RESET would need each database's name, and would wait for a user's open transaction.
	deleted, err := c.Exec(ctx, "DELETE FROM pg_db_role_setting WHERE ctid IN ("+rows+" FOR UPDATE SKIP LOCKED)")
	if deleted.RowsAffected() > 0 {
		r.host.Log.Info("reset the parameters of a database role that Matriarch needs", "role", pgconf.ProbeRole)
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
			pgconf.QuoteIdent(r.host.Superuser)
	case err != nil || open:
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

// ensureLinkRole creates pgconf.LinkRole, a role without login or privileges, if it is missing. Citus does not
// propagate the statement, so every group creates the role itself.
func ensureLinkRole(ctx context.Context, c *pgx.Conn) error {
	found, err := c.Exec(ctx, "SELECT FROM pg_roles WHERE rolname = $1", pgconf.LinkRole)
	if err == nil && found.RowsAffected() == 0 {
		_, err = c.Exec(ctx, "CREATE ROLE "+pgconf.LinkRole+" NOLOGIN")
	}
	return err
}

// role describes a PostgreSQL role that Matriarch needs.
type role struct {
	name, attributes, password string
	keepsPassword              bool // do not change the password of an existing role
}

// ensureRole creates or repairs a role. It returns a description of what was wrong with the role, or "" if nothing was.
func (r *Roles) ensureRole(ctx context.Context, c *pgx.Conn, want role) (defects string, err error) {
	var stored string
	err = c.QueryRow(ctx, `SELECT coalesce(rolpassword, ''), concat_ws(', ',
			CASE WHEN NOT rolcanlogin THEN 'NOLOGIN' END,
			CASE WHEN $2 AND NOT rolsuper THEN 'NOSUPERUSER'
				WHEN $4 AND NOT (rolsuper OR rolreplication) THEN 'NOREPLICATION' END,
			CASE WHEN NOT rolsuper AND rolconnlimit >= 0 THEN 'CONNECTION LIMIT ' || rolconnlimit END,
			CASE WHEN NOT $3 AND rolvaliduntil < 'infinity' THEN 'VALID UNTIL ' || rolvaliduntil END)
		FROM pg_authid WHERE rolname = $1`,
		want.name, strings.HasPrefix(want.attributes, "SUPERUSER"), want.keepsPassword,
		strings.Contains(want.attributes, "REPLICATION")).Scan(&stored, &defects)
	command := "ALTER"
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		command, defects = "CREATE", "missing"
	case err != nil:
		return "", err
	case !want.keepsPassword && !r.hasPassword(want, stored):
		defects = strings.TrimPrefix(defects+", wrong password", ", ")
	case defects == "":
		return "", nil
	}
	alter := fmt.Sprintf("%s ROLE %s %s", command, pgconf.QuoteIdent(want.name), want.attributes)
	if want.keepsPassword && command == "ALTER" {
		_, err := c.Exec(ctx, alter)
		return defects, err
	}
	verifier, err := host.NewVerifier(want.password)
	if err != nil {
		return "", err
	}
	return defects, pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, host.VerifierTableSQL); err != nil {
			return err
		}
		row := strings.NewReader(host.CopyTextEscaper.Replace(want.name) + "\t" + verifier + "\n")
		if _, err := tx.Conn().PgConn().CopyFrom(ctx, row, "COPY pg_temp.verifiers FROM STDIN"); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, alter+" VALID UNTIL 'infinity'; "+host.StoreVerifiersSQL)
		return err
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
		err := c.QueryRow(ctx, pgconf.IsDatabaseRecordedSQL, name).Scan(&made)
		if pgsql.State(err) == pgconf.UndefinedTable {
			_, err = c.Exec(ctx, pgconf.CreateDatabasesTableSQL)
		}
		if err != nil || made {
			return err
		}
		if err := c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)",
			name).Scan(&there); err != nil {
			return err
		}
		if !there {
			_, err = c.Exec(ctx, "CREATE DATABASE "+pgconf.QuoteIdent(name))
			if code := pgsql.State(err); err != nil && code != duplicateDatabase && code != uniqueViolation {
				return err // The two ignored codes mean that another session has just created the database.
			}
		}
		_, err = c.Exec(ctx, pgconf.RecordDatabaseSQL, name)
		return err
	})
}

// ListDatabases lists the databases that allow connections.
func (r *Roles) ListDatabases(ctx context.Context) (names []string, err error) {
	err = r.sessions.WithConn(ctx, "list databases", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT array_agg(datname::text ORDER BY datname) FROM pg_database WHERE datallowconn").
			Scan(&names)
	})
	return names, err
}
