package container

import (
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }

func TestAppUserPasswordIsNotLogged(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["log_statement"] = "all" })
	env := Environment{AppUser: "app", AppPassword: "very secret", Database: "postgres"}
	p.Must(p.Sessions.WithConn(p.Ctx(), "create the role", func(c *pgx.Conn) error {
		return ensureAppUser(p.Ctx(), c, env)
	}))
	verifier := pgtest.Value[string](p, "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'")
	if !host.VerifierMatches(verifier, env.AppPassword) {
		t.Error("the role does not have its password")
	}
	log, err := os.ReadFile(p.Host.ServerLogFile)
	p.Must(err)
	for text, want := range map[string]bool{`CREATE ROLE "app"`: true, verifier: false, env.AppPassword: false} {
		if got := strings.Contains(string(log), text); got != want {
			t.Errorf("the log contains %q: %t", text, got)
		}
	}
}
