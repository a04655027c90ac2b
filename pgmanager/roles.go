package pgmanager

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/pgconf"
)

// EnsureRoles gives our roles their attributes and passwords, makes the role of Citus' links, and keeps MaintenanceDB open. Where links need
// no password, the superuser's is its user's own affair. PostgreSQL sees a SCRAM verifier only, and no statement holds that. Passwords have to
// be ASCII.
func (m *Manager) EnsureRoles(ctx context.Context) error {
	pw := *m.passwords.Load()
	return m.ensureRoles(ctx, pw, m.passwordless.Load() || pw.staged, pw.staged)
}

// RepairRoles gives our superusers back what they need to log in, in the data directory of a stopped server that has refused all of them. No
// other server has what it writes: it is for the last primary.
func (m *Manager) RepairRoles(ctx context.Context) error {
	if pid, ok := m.RunningPostmaster(); ok {
		return fmt.Errorf("repair the roles: %w (pid %d)", ErrRunning, pid)
	}
	if err := m.os.Do(func() error { return os.Remove(filepath.Join(m.cfg.DataDir, "standby.signal")) }); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("repair the roles: %w", err)
	}
	var sql strings.Builder
	sql.WriteString("DO $matriarch$ BEGIN ")
	for _, role := range []string{m.cfg.Superuser, pgconf.ManagerRole} {
		fmt.Fprintf(&sql, "IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = %s) THEN CREATE ROLE %[2]s; END IF; ALTER ROLE %[2]s SUPERUSER LOGIN VALID UNTIL 'infinity'; ",
			pgconf.QuoteLiteral(role), pgconf.QuoteIdent(role))
	}
	sql.WriteString("END $matriarch$;\n")
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recoveryLimit)
	defer cancel()
	m.log.Warn("the roles are repaired, as PostgreSQL has refused every login", "roles", m.cfg.Superuser+", "+pgconf.ManagerRole)
	if err := m.single(ctx, m.cfg.ConfigFile, sql.String()); err != nil {
		return fmt.Errorf("repair the roles: %w", err)
	}
	return nil
}

// passwords are those in force; other is a second one that a server may still, or already, know for the superuser.
type passwords struct {
	super, repl, other string
	staged             bool // a change is under way: the roles may have the next ones already
}

// StagePasswords has logins try a superuser password that is not in force everywhere yet.
func (m *Manager) StagePasswords(super string) {
	now := *m.passwords.Load()
	now.other, now.staged = super, true
	m.passwords.Store(&now)
}

// Password is the superuser's, as it is in force.
func (m *Manager) Password() string { return m.passwords.Load().super }

// SetPasswords gives the roles of a primary new passwords, which are not used for anything else before UsePasswords.
func (m *Manager) SetPasswords(ctx context.Context, super, repl string) error {
	return m.ensureRoles(ctx, passwords{super: super, repl: repl}, false, false)
}

// UsePasswords puts passwords in force. The one before is still tried: a standby may not have replayed the change.
func (m *Manager) UsePasswords(super, repl string) {
	now := *m.passwords.Load()
	if now.super != super {
		now.other = now.super
	}
	now.super, now.repl, now.staged = super, repl, false
	m.passwords.Store(&now)
}

func (m *Manager) ensureRoles(ctx context.Context, pw passwords, keepSuper, keepOurs bool) error {
	return m.withConn(ctx, "ensure roles", func(c *pgx.Conn) error {
		for _, r := range []role{
			{name: m.cfg.Superuser, attributes: "SUPERUSER LOGIN CONNECTION LIMIT -1", password: pw.super, keep: keepSuper},
			{name: pgconf.ManagerRole, attributes: "SUPERUSER LOGIN CONNECTION LIMIT -1", password: pw.super, keep: keepOurs},
			{name: m.cfg.ReplicationUser, attributes: "LOGIN REPLICATION CONNECTION LIMIT -1", password: pw.repl, keep: keepOurs},
		} {
			was, err := ensureRole(ctx, c, r)
			if err != nil {
				return err
			}
			if was != "" {
				m.log.Info("role repaired", "role", r.name, "was", was)
			}
		}
		if err := m.ensureMaintenance(ctx, c); err != nil || !m.cfg.Citus {
			return err
		}
		return ensureLinkRole(ctx, c)
	})
}

// ensureMaintenance makes MaintenanceDB, or opens it again.
func (m *Manager) ensureMaintenance(ctx context.Context, c *pgx.Conn) error {
	var open bool
	err := c.QueryRow(ctx, "SELECT datallowconn FROM pg_database WHERE datname = $1", MaintenanceDB).Scan(&open)
	sql := "ALTER DATABASE " + MaintenanceDB + " ALLOW_CONNECTIONS true"
	switch {
	case errors.Is(err, pgx.ErrNoRows): // this session may be in template1
		sql = "CREATE DATABASE " + MaintenanceDB + " OWNER " + pgconf.QuoteIdent(m.cfg.Superuser) + " TEMPLATE template0"
	case err != nil || open:
		return err
	}
	if _, err := c.Exec(ctx, sql); err != nil {
		return fmt.Errorf("open database %s, which Matriarch needs: %w", MaintenanceDB, err)
	}
	m.log.Info("a database that Matriarch needs was closed or gone, and is open again", "database", MaintenanceDB)
	return nil
}

// ensureLinkRole makes a role without login and rights, of this server only: every group gets its own in the same way.
func ensureLinkRole(ctx context.Context, c *pgx.Conn) error {
	var there bool
	if err := c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1)", pgconf.LinkRole).Scan(&there); err != nil || there {
		return err
	}
	_, err := c.Exec(ctx, "CREATE ROLE "+pgconf.LinkRole+" NOLOGIN")
	return err
}

// role is one that Matriarch needs.
type role struct {
	name, attributes, password string
	keep                       bool // the password that it has
}

// ensureRole makes a role, or repairs it and says what was wrong.
func ensureRole(ctx context.Context, c *pgx.Conn, r role) (was string, err error) {
	var stored string
	err = c.QueryRow(ctx, `SELECT coalesce(rolpassword, ''), concat_ws(', ',
			CASE WHEN NOT rolcanlogin THEN 'NOLOGIN' END,
			CASE WHEN $2 AND NOT rolsuper THEN 'NOSUPERUSER' WHEN NOT (rolsuper OR rolreplication) THEN 'NOREPLICATION' END,
			CASE WHEN NOT rolsuper AND rolconnlimit >= 0 THEN 'CONNECTION LIMIT ' || rolconnlimit END,
			CASE WHEN NOT $3 AND rolvaliduntil < 'infinity' THEN 'VALID UNTIL ' || rolvaliduntil END)
		FROM pg_authid WHERE rolname = $1`, r.name, strings.HasPrefix(r.attributes, "SUPERUSER"), r.keep).Scan(&stored, &was)
	verb := "ALTER"
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		verb, was = "CREATE", "missing"
	case err != nil:
		return "", err
	case !r.keep && !verifierFits(stored, r.password):
		was = strings.TrimPrefix(was+", another password", ", ")
	case was == "":
		return "", nil
	}
	alter := fmt.Sprintf("%s ROLE %s %s", verb, pgconf.QuoteIdent(r.name), r.attributes)
	if r.keep && verb == "ALTER" {
		_, err := c.Exec(ctx, alter)
		return was, err
	}
	verifier, err := newVerifier(r.password)
	if err != nil {
		return "", err
	}
	return was, pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, verifierTable); err != nil {
			return err
		}
		row := strings.NewReader(copyText.Replace(r.name) + "\t" + verifier + "\n")
		if _, err := tx.Conn().PgConn().CopyFrom(ctx, row, "COPY pg_temp.verifiers FROM STDIN"); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, alter+" VALID UNTIL 'infinity'; "+storeVerifiers)
		return err
	})
}

// A verifier travels as data of COPY. A statement that holds it, or has it as a parameter, can be read in the server's log, in
// pg_stat_activity and in what extensions keep. The table is for one transaction; event triggers of others are not called for it.
const (
	verifierTable = "SET LOCAL session_replication_role = replica; SET LOCAL log_error_verbosity = terse; " +
		"CREATE TEMP TABLE verifiers (role name, verifier text) ON COMMIT DROP"
	storeVerifiers = "UPDATE pg_catalog.pg_authid SET rolpassword = verifier FROM pg_temp.verifiers WHERE rolname = role"
)

// copyText escapes a value for COPY.
var copyText = strings.NewReplacer(`\`, `\\`, "\t", `\t`, "\n", `\n`, "\r", `\r`)

const scramIterations = 4096 // PostgreSQL's default

// newVerifier renders what PostgreSQL stores for a password under scram-sha-256.
func newVerifier(password string) (string, error) {
	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails
	return verifier(password, salt, scramIterations)
}

func verifier(password string, salt []byte, iterations int) (string, error) {
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	if err != nil {
		return "", fmt.Errorf("derive the SCRAM verifier: %w", err)
	}
	stored := sha256.Sum256(mac(salted, "Client Key"))
	b64 := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, b64(salt), b64(stored[:]), b64(mac(salted, "Server Key"))), nil
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

// verifierFits reports whether a stored verifier belongs to a password.
func verifierFits(stored, password string) bool {
	rest, ok := strings.CutPrefix(stored, "SCRAM-SHA-256$")
	head, _, ok2 := strings.Cut(rest, "$")
	count, salt64, ok3 := strings.Cut(head, ":")
	n, err := strconv.Atoi(count)
	salt, err2 := base64.StdEncoding.DecodeString(salt64)
	if !ok || !ok2 || !ok3 || err != nil || err2 != nil || n < 1 || n > 1_000_000 {
		return false
	}
	want, err := verifier(password, salt, n)
	return err == nil && subtle.ConstantTimeCompare([]byte(want), []byte(stored)) == 1
}
