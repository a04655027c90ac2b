package pgmanager_test

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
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

// TestRepairAddsNoPrivilegeToForeignRole checks that neither the periodic repair nor the one in single-user mode makes
// a role a superuser while an ordinary role controls it.
func TestRepairAddsNoPrivilegeToForeignRole(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE hr CREATEROLE")
	const isPromotedSQL = "SELECT rolsuper FROM pg_roles WHERE rolname = 'matriarch_manager'"
	for _, tc := range []struct{ sql, obstacle string }{
		{"ALTER ROLE matriarch_manager NOSUPERUSER; GRANT matriarch_manager TO hr", "is granted to role hr"},
		{
			`REVOKE matriarch_manager FROM hr; ALTER ROLE matriarch_manager NOLOGIN PASSWORD NULL;
				CREATE SCHEMA planted AUTHORIZATION matriarch_manager`,
			"is disabled and owns objects",
		},
		{
			"ALTER ROLE matriarch_manager RENAME TO former; ALTER ROLE matriarch_probe RENAME TO matriarch_manager",
			"exists and was not created by Matriarch",
		},
		{
			"DROP ROLE matriarch_manager; SET LOCAL ROLE hr; CREATE ROLE matriarch_manager",
			"exists and was not created by Matriarch",
		},
	} {
		p.SQL("ALTER ROLE repl NOREPLICATION; " + tc.sql)
		pgtest.Contains(t, p.Roles.Ensure(p.Ctx()), "role matriarch_manager "+tc.obstacle)
		if pgtest.Value[bool](p, isPromotedSQL) {
			t.Fatalf("the role became a superuser after %s", tc.sql)
		}
		if !pgtest.Value[bool](p, "SELECT rolreplication FROM pg_roles WHERE rolname = 'repl'") {
			t.Error("the other roles were not repaired")
		}
	}
	err := p.Sessions.Exec(p.Ctx(), "forge the mark",
		"SET LOCAL ROLE hr; ALTER ROLE matriarch_manager SET matriarch.role = matriarch_manager")
	pgtest.Contains(t, err, "permission denied")
	p.Stop(syscall.SIGINT)
	p.Must(p.Roles.Repair(p.Ctx()))
	p.Start()
	if pgtest.Value[bool](p, isPromotedSQL) {
		t.Error("the role became a superuser in single-user mode")
	}
}

func TestForeignSchemaIsRefused(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE low; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO low")
	for sql, obstacle := range map[string]string{
		"ALTER SCHEMA matriarch OWNER TO low":               "schema matriarch in database postgres belongs to",
		"GRANT CREATE ON SCHEMA matriarch TO PUBLIC":        "grants CREATE to PUBLIC",
		"ALTER TABLE matriarch.databases OWNER TO low":      "table matriarch.databases in database postgres belongs",
		"GRANT TRIGGER ON matriarch.databases TO low":       "grants TRIGGER to low",
		"GRANT UPDATE (name) ON matriarch.databases TO low": "grants UPDATE to low",
		"CREATE VIEW matriarch.conductor AS SELECT":         "table matriarch.conductor",

		"CREATE TABLE public.child () INHERITS (matriarch.databases)": "child tables",
		`CREATE TRIGGER t BEFORE UPDATE ON matriarch.databases
			EXECUTE FUNCTION suppress_redundant_updates_trigger()`: "has triggers",
	} {
		p.SQL("DROP SCHEMA IF EXISTS matriarch CASCADE")
		p.Must(p.Roles.EnsureDatabase(p.Ctx(), "postgres"))
		p.SQL("GRANT USAGE ON SCHEMA matriarch TO low; GRANT SELECT ON matriarch.databases TO low")
		p.Must(p.Roles.EnsureDatabase(p.Ctx(), "postgres"))
		p.SQL(sql)
		pgtest.Contains(t, p.Roles.EnsureDatabase(p.Ctx(), "shop"), obstacle)
	}
	if pgtest.Value[bool](p, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = 'shop')") {
		t.Error("the database was created despite the refusal")
	}
}

// A worker that joins an adopted cluster runs initdb with the superuser whose name is also that of Matriarch's schema.
func TestAdoptedSuperuserCreatesTablesInPublic(t *testing.T) {
	p := pgtest.NewNode(t, func(c *host.Config) { c.Superuser = pgformat.AdoptedSuperuser })
	_, err := p.Initializer.InitDB(p.Ctx())
	p.Must(err)
	p.Start()
	p.Promote()
	p.Must(p.Roles.Ensure(p.Ctx()))
	p.Must(p.Roles.EnsureDatabase(p.Ctx(), "postgres"))
	c, err := p.Sessions.Connect(p.Ctx(), func(cfg *pgx.ConnConfig) { delete(cfg.RuntimeParams, "search_path") })
	p.Must(err)
	defer pgxutil.Close(c)
	_, err = c.Exec(p.Ctx(), "CREATE TABLE probe (); TABLE public.probe")
	p.Must(err)
}
