package declaration

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/ops"
	"matriarch/test/harness/pgserver"
	"matriarch/test/harness/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m, pgserver.RemoveTemplates) }

func TestExtensionScriptsAvoidTheApplicationsSchema(t *testing.T) {
	p := pgtest.Primary(t)
	create := func(name string, isEmpty bool) error {
		return p.Sessions.WithConn(p.Ctx(), "create an extension", func(c *pgx.Conn) error {
			return createExtension(p.Ctx(), c, name, isEmpty)
		})
	}
	p.SQL(`CREATE FUNCTION public.check_path() RETURNS event_trigger LANGUAGE plpgsql AS
		$$ BEGIN ASSERT NOT 'public' = ANY (current_schemas(false)); END $$`)
	p.SQL("CREATE EVENT TRIGGER path ON ddl_command_end WHEN tag IN ('CREATE VIEW') " +
		"EXECUTE FUNCTION public.check_path()")
	for _, name := range []string{"pg_buffercache", "pg_buffercache", "cube"} {
		p.Must(create(name, false))
	}
	p.SQL("SELECT FROM public.pg_buffercache")
	if err := create("earthdistance", false); !ops.IsError[FailedError](err) {
		t.Errorf("an extension that needs the schema public: got %v", err)
	}
	p.Must(create("earthdistance", true))
}

func TestRevokedRightsStayRevoked(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE app; CREATE ROLE migrator")
	for _, want := range []string{"true", "false"} {
		p.Must(p.Sessions.WithConn(p.Ctx(), "grant privileges", func(c *pgx.Conn) error {
			p.Must(twoRoles.grantOnce(p.Ctx(), c, "postgres"))
			return repeatGrants(p.Ctx(), c, "migrator", "postgres")
		}))
		p.SQL("DO $$ BEGIN ASSERT has_database_privilege('migrator', 'postgres', 'CREATE') = " + want + "; END $$")
		p.SQL("REVOKE ALL ON DATABASE postgres FROM migrator")
	}
}

func TestFurtherDatabaseHasTheSameRights(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE app; CREATE ROLE migrator; GRANT CREATE ON SCHEMA public TO PUBLIC")
	p.Must(p.Sessions.WithConn(p.Ctx(), "grant privileges", func(c *pgx.Conn) error {
		return twoRoles.grantOnce(p.Ctx(), c, "postgres")
	}))
	p.SQL("SET ROLE migrator; CREATE TABLE public.t (); RESET ROLE")
	p.SQL(`DO $$ BEGIN ASSERT has_table_privilege('app', 'public.t', 'INSERT');
		ASSERT NOT has_table_privilege('app', 'public.t', 'TRIGGER');
		ASSERT NOT has_database_privilege('app', 'postgres', 'CREATE, TEMPORARY');
		ASSERT NOT has_schema_privilege('app', 'public', 'CREATE'); END $$`)
}
