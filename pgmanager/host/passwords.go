package host

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"

	"matriarch/pgmanager/pgconf"
)

// Passwords holds the passwords in force. The alternate is a second superuser password that a server may still, or
// already, expect.
type Passwords struct {
	Superuser, Replication, alternate string
	IsStaged                          bool // a rotation is under way, so the roles may already have the next passwords
}

// Passwords returns the passwords in force.
func (s *Sessions) Passwords() Passwords { return *s.passwords.Load() }

// StagePasswords makes logins also try a superuser password that is not yet in force everywhere.
func (s *Sessions) StagePasswords(super string) {
	now := s.Passwords()
	now.alternate, now.IsStaged = super, true
	s.passwords.Store(&now)
}

// SuperuserPassword returns the superuser's password in force.
func (s *Sessions) SuperuserPassword() string { return s.passwords.Load().Superuser }

// UsePasswords puts passwords in force. Logins still try the previous one, because a standby may not have replayed the
// change.
func (s *Sessions) UsePasswords(super, repl string) {
	now := s.Passwords()
	if now.Superuser != super {
		now.alternate = now.Superuser
	}
	now.Superuser, now.Replication, now.IsStaged = super, repl, false
	s.passwords.Store(&now)
}

// WritePassFile writes a password file for one run of a program, if the role needs one. done removes the file.
func (s *Sessions) WritePassFile(up Upstream, role string) (env []string, done func(), err error) {
	if s.Host.UsesCertificates(up.Security) && !up.Security.AllowsPasswords() && role != pgconf.ManagerRole {
		return nil, func() {}, nil
	}
	pw := s.Passwords()
	path, done, err := s.Host.WriteSecretFile(pgconf.PassfileLine(s.Host.ReplicationUser, pw.Replication) +
		pgconf.PassfileLine(s.Host.Superuser, pw.Superuser) + pgconf.PassfileLine(pgconf.ManagerRole, pw.Superuser))
	return []string{"PGPASSFILE=" + path}, done, err
}

// A verifier is sent as COPY data. As part of a statement or as a parameter, it would be visible in the server log, in
// pg_stat_activity and in extensions. The table lasts for one transaction, and fires no event triggers.
const (
	VerifierTableSQL = "SET LOCAL session_replication_role = replica; SET LOCAL log_error_verbosity = terse; " +
		"CREATE TEMP TABLE verifiers (role name, verifier text) ON COMMIT DROP"
	StoreVerifiersSQL = "UPDATE pg_catalog.pg_authid SET rolpassword = verifier FROM pg_temp.verifiers " +
		"WHERE rolname = role"
)

// CopyTextEscaper escapes a value for COPY.
var CopyTextEscaper = strings.NewReplacer(`\`, `\\`, "\t", `\t`, "\n", `\n`, "\r", `\r`)

const scramIterations = 4096 // PostgreSQL's default

// NewVerifier returns the SCRAM-SHA-256 verifier that PostgreSQL would store for a password.
func NewVerifier(password string) (string, error) {
	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails
	return deriveVerifier(password, salt, scramIterations)
}

func deriveVerifier(password string, salt []byte, iterations int) (string, error) {
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	if err != nil {
		return "", fmt.Errorf("derive the SCRAM verifier: %w", err)
	}
	stored := sha256.Sum256(mac(salted, "Client Key"))
	b64 := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, b64(salt), b64(stored[:]),
		b64(mac(salted, "Server Key"))), nil
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

// VerifierMatches reports whether a stored verifier belongs to a password.
func VerifierMatches(stored, password string) bool {
	rest, ok := strings.CutPrefix(stored, "SCRAM-SHA-256$")
	head, _, ok2 := strings.Cut(rest, "$")
	count, salt64, ok3 := strings.Cut(head, ":")
	n, err := strconv.Atoi(count)
	salt, err2 := base64.StdEncoding.DecodeString(salt64)
	if !ok || !ok2 || !ok3 || err != nil || err2 != nil || n < 1 || n > 1_000_000 {
		return false
	}
	want, err := deriveVerifier(password, salt, n)
	return err == nil && subtle.ConstantTimeCompare([]byte(want), []byte(stored)) == 1
}
