package convert

import (
	"os"
	"regexp"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }

// Citus connects to other nodes as the session's role, and only the manager has a safe search_path there.
func TestWorkInDatabasesLogsInAsManager(t *testing.T) {
	p := pgtest.Primary(t)
	c := &Converter{Host: p.Host, Sessions: p.Sessions}
	p.SQL(`CREATE FUNCTION public.mark(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
		$$ BEGIN ASSERT session_user = '` + pgformat.ManagerRole + `'; RETURN 1; END $$`)
	p.Must(p.Sessions.InDatabase(p.Ctx(), "create a table", "postgres", func(conn *pgx.Conn) error {
		_, err := conn.Exec(p.Ctx(), "CREATE TABLE public.t AS SELECT 1 n; CREATE INDEX ON public.t (public.mark(n))")
		return err
	}))
	p.Must(c.Analyze(p.Ctx()))
}

func TestSchemaIsDumpedByTheNewVersion(t *testing.T) {
	p, outdated := pgtest.Primary(t), pgtest.NewNode(t)
	c := &Converter{Host: p.Host, Sessions: p.Sessions}
	const script = "#!/bin/sh\nwhile [ $1 != -f ]; do shift; done\nprintf '%s\\n' 'SET a = b;' '\\restrict x' >$2\n"
	outdated.UseToolsIn(pgtest.ToolsWith(t, p.Host.Tools(), "pg_dumpall", script))
	outdated.Host.DataDir = p.Host.DataDir
	p.SQL("CREATE DATABASE shop")

	p.Must(c.dumpSchema(p.Ctx(), &workspace{old: outdated.Host, next: p.Host}, nil))
	dump, err := os.ReadFile(p.Host.DataPath(dumpFile))
	if !regexp.MustCompile(`CREATE DATABASE "shop" .* ENCODING = '\w+' (LOCALE|LC_COLLATE) =`).Match(dump) {
		t.Errorf("got %v and:\n%s", err, dump)
	}
	pgtest.Contains(t, c.dumpSchema(p.Ctx(), &workspace{old: p.Host, next: outdated.Host}, nil), "is unsafe")
}
