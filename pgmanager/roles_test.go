package pgmanager_test

import (
	"os"
	"strings"
	"testing"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/pgtest"
)

func TestRolesAndDatabases(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["log_statement"] = "all" })
	readVerifiers := func() string {
		return pgtest.Value[string](p,
			"SELECT string_agg(rolpassword, ',' ORDER BY rolname) FROM pg_authid WHERE rolname IN ('boss', 'repl')")
	}
	before := readVerifiers()
	p.Must(p.Roles.Ensure(p.Ctx()))
	if readVerifiers() != before {
		t.Fatal("roles that were already correct were altered")
	}
	p.SQL("ALTER ROLE repl NOLOGIN")
	p.Sessions.UsePasswords(p.Host.SuperuserPassword, "a new one")
	p.Must(p.Roles.Ensure(p.Ctx()))
	// The password is correct, but no access rule admits the role to this database.
	if s := p.Login("repl", "a new one", "postgres"); s != "28000" {
		t.Fatalf("replication role: %q", s)
	}
	s := pgtest.NewNode(t, func(c *host.Config) { c.ReplicationPassword = "a new one" })
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: p.Upstream(s, pgtest.Epoch(1))}, false, nil))
	log, err := os.ReadFile(p.Host.ServerLogFile)
	p.Must(err)
	for _, secret := range []string{"a new one", p.Host.SuperuserPassword, "r:pl"} {
		if strings.Contains(string(log), secret) {
			t.Errorf("PostgreSQL's log shows %q", secret)
		}
	}
	for range 2 {
		p.Must(p.Roles.EnsureDatabase(p.Ctx(), `odd "name`))
	}
	countDatabases := func() int {
		return pgtest.Value[int](p, `SELECT count(*)::int FROM pg_database WHERE datname = 'odd "name'`)
	}
	if n := countDatabases(); n != 1 {
		t.Fatalf("%d databases", n)
	}
	p.SQL(`DROP DATABASE "odd ""name"`)
	p.Must(p.Roles.EnsureDatabase(p.Ctx(), `odd "name`))
	if countDatabases() != 0 {
		t.Fatal("a dropped database was created again")
	}
}
