package container

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }

func TestAppUserPasswordIsNotLogged(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["log_statement"] = "all" })
	env := Environment{App: Login{"app", "first"}, Migration: Login{"migrator", "other"}, Database: "postgres"}
	env.Group = 1
	state := fsm.NewState()
	p.SQL("CREATE ROLE migrator NOLOGIN") // The registration of a worker creates the role like this.
	provisioner := provisioner{entryPoint: &entryPoint{log: slog.New(slog.DiscardHandler)}}
	ensure := func() (verifier string) {
		p.Must(p.Sessions.WithConn(p.Ctx(), "create the role", func(c *pgx.Conn) error {
			return provisioner.ensureLogins(p.Ctx(), c, state, env)
		}))
		return pgtest.Value[string](p, "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = 'app'")
	}
	if ensure() != "" {
		t.Error("the role can log in before the first-start SQL has run")
	}
	state.Cluster.Declaration.IsInitialized = true
	var verifier string
	for _, env.App.Password = range []string{"first", "very secret"} {
		verifier = ensure()
		if !pgformat.VerifierMatches(verifier, env.App.Password) {
			t.Errorf("the role does not have the password %q", env.App.Password)
		}
	}
	if ensure() != verifier {
		t.Error("an unchanged password got a new verifier")
	}
	second := pgtest.Value[string](p, "SELECT rolpassword FROM pg_authid WHERE rolname = 'migrator' AND rolcanlogin")
	if !pgformat.VerifierMatches(second, env.Migration.Password) {
		t.Error("the role for migrations does not have its password")
	}
	log, err := os.ReadFile(p.Host.ServerLogFile)
	p.Must(err)
	for text, want := range map[string]bool{`CREATE ROLE "app"`: true, verifier: false, env.App.Password: false} {
		if got := strings.Contains(string(log), text); got != want {
			t.Errorf("the log contains %q: %t", text, got)
		}
	}
}
