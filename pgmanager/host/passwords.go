package host

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/pgformat"
)

// Passwords holds the current passwords of the superuser and the replication role. It also holds an alternate superuser
// password, because during a password rotation a server may still expect the previous password, or already the next.
type Passwords struct {
	Superuser, Replication, alternate string
	IsStaged                          bool // a rotation is under way, so the roles may already have the next passwords
}

// Probe returns the password of pgformat.ProbeRole. It is derived from the superuser's password, so that every node
// knows it and a password rotation replaces it.
func (p Passwords) Probe() string {
	return hex.EncodeToString(pgformat.HMAC([]byte(p.Superuser), pgformat.ProbeRole))
}

// Role is one of Matriarch's database roles with its password.
type Role struct {
	pgformat.Role
	Password string //nolint:gosec // a field, not a secret
}

// ListRoles returns all database roles that Matriarch needs on this server.
func (c Config) ListRoles(pw Passwords) []Role {
	const login = "LOGIN CONNECTION LIMIT -1"
	return []Role{
		{pgformat.Role{Name: c.Superuser, Attributes: "SUPERUSER " + login}, pw.Superuser},
		{pgformat.Role{Name: pgformat.ManagerRole, Attributes: "SUPERUSER " + login}, pw.Superuser},
		{pgformat.Role{Name: c.ReplicationUser, Attributes: "REPLICATION " + login}, pw.Replication},
		{pgformat.Role{Name: pgformat.ProbeRole, Attributes: login}, pw.Probe()},
	}
}

// Passwords returns the current passwords of the superuser and the replication role.
func (s *Sessions) Passwords() Passwords { return *s.passwords.Load() }

// StagePasswords begins a password rotation. From now on, a login that fails with the current superuser password is
// retried with the new one, which some servers may already expect.
func (s *Sessions) StagePasswords(superuserPassword string) {
	now := s.Passwords()
	now.alternate, now.IsStaged = superuserPassword, true
	s.passwords.Store(&now)
}

// SuperuserPassword returns the superuser's current password.
func (s *Sessions) SuperuserPassword() string { return s.passwords.Load().Superuser }

// UsePasswords completes a password rotation: logins use the given passwords from now on. They still fall back to the
// previous superuser password, because a standby may not have replayed the change.
func (s *Sessions) UsePasswords(superuserPassword, replicationPassword string) {
	now := s.Passwords()
	if now.Superuser != superuserPassword {
		now.alternate = now.Superuser
	}
	now.Superuser = superuserPassword
	now.Replication = replicationPassword
	now.IsStaged = false
	s.passwords.Store(&now)
}

// WritePassFile writes a temporary password file for a program that logs in to upstream. It returns the PGPASSFILE
// environment entry and a function that removes the file. If nodes log in by certificate alone, no file is written.
func (s *Sessions) WritePassFile(upstream Upstream) (env []string, remove func(), err error) {
	if s.Host.UsesCertificates(upstream.Security) && !upstream.Security.AllowsPasswords() {
		return nil, func() {}, nil
	}
	pw := s.Passwords()
	path, remove, err := s.Host.WriteSecretFile(pgformat.PassfileLine(s.Host.ReplicationUser, pw.Replication) +
		pgformat.PassfileLine(s.Host.Superuser, pw.Superuser) +
		pgformat.PassfileLine(pgformat.ManagerRole, pw.Superuser))
	return []string{"PGPASSFILE=" + path}, remove, err
}

// These statements store SCRAM verifiers in pg_authid by way of a temporary table that is filled with COPY. In a
// statement's text or parameters, a verifier would be visible in the server log, in pg_stat_activity and to extensions.
// The table lasts for one transaction, and creating it fires no event triggers.
const (
	VerifierTableSQL = "SET LOCAL session_replication_role = replica; SET LOCAL log_error_verbosity = terse; " +
		"CREATE TEMP TABLE verifiers (role name, verifier text) ON COMMIT DROP"
	StoreVerifiersSQL = "UPDATE pg_catalog.pg_authid SET rolpassword = verifier, rolvaliduntil = NULL " +
		"FROM pg_temp.verifiers WHERE rolname = role"
)

// StorePassword gives a role a password that does not expire. Neither the password nor its verifier is part of a
// statement. A transaction can call StorePassword only once.
func StorePassword(ctx context.Context, tx pgx.Tx, role, password string) error {
	verifier, err := NewVerifier(password)
	if err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, VerifierTableSQL); err != nil {
		return err
	}
	row := strings.NewReader(CopyTextEscaper.Replace(role) + "\t" + verifier + "\n")
	if _, err := tx.Conn().PgConn().CopyFrom(ctx, row, "COPY pg_temp.verifiers FROM STDIN"); err != nil {
		return err
	}
	_, err = tx.Exec(ctx, StoreVerifiersSQL+"; SET LOCAL session_replication_role TO DEFAULT")
	return err
}

// CopyTextEscaper escapes a value for COPY.
var CopyTextEscaper = strings.NewReplacer(`\`, `\\`, "\t", `\t`, "\n", `\n`, "\r", `\r`)

const scramIterations = 4096 // PostgreSQL's default

// NewVerifier returns the SCRAM-SHA-256 verifier that PostgreSQL would store for a password.
func NewVerifier(password string) (string, error) {
	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails
	return pgformat.DeriveVerifier(password, salt, scramIterations)
}
