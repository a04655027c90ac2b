package convert

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/poll"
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

func TestAnalyzeOmitsNoKindOfTable(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL(`SET search_path = public;
		CREATE TABLE parted (a int, b int) PARTITION BY RANGE (a);
		CREATE TABLE sub PARTITION OF parted DEFAULT PARTITION BY RANGE (b);
		CREATE TABLE leaf PARTITION OF sub DEFAULT;
		INSERT INTO parted VALUES (1, 1);
		CREATE STATISTICS pair ON a, b FROM parted;
		CREATE MATERIALIZED VIEW cached AS TABLE parted;
		CREATE EXTENSION file_fdw;
		CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
		CREATE FOREIGN TABLE broken (a int) SERVER files OPTIONS (filename '/missing');
		CREATE FOREIGN TABLE remote (a int) SERVER files OPTIONS (filename 'PG_VERSION');
		RESET search_path`)
	p.Must((&Converter{Host: p.Host, Sessions: p.Sessions}).Analyze(p.Ctx()))
	want := "cached leaf pair parted remote sub"
	if p.Host.Tools().Version.Major() >= keepsStatisticsSince {
		want = "cached leaf pair parted sub"
	}
	got := pgtest.Value[string](p, `SELECT string_agg(name, ' ' ORDER BY name) FROM (
		SELECT tablename FROM pg_stats WHERE schemaname = 'public'
		UNION SELECT statistics_name FROM pg_stats_ext) s(name)`)
	if got != want {
		t.Errorf("these have statistics: %s; want %s", got, want)
	}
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

func TestWarnsOfTooLittleRoomForWAL(t *testing.T) {
	p := pgtest.Primary(t)
	c := &Converter{Host: p.Host, Sessions: p.Sessions}
	for size, want := range map[string]int{"0": 0, "1000TB": 1} {
		p.SQL("ALTER SYSTEM SET max_wal_size = '32MB'")
		p.SQL("ALTER SYSTEM SET wal_keep_size = '" + size + "'")
		p.SQL("SELECT pg_reload_conf()")
		p.Must(poll.Until(p.Ctx(), poll.Interval, func() (bool, error) {
			values, err := c.query(p.Ctx(), "postgres",
				"SELECT current_setting('max_wal_size') || current_setting('wal_keep_size')")
			return slices.Contains(values, "32MB"+size), err
		}))
		var f Findings
		require.NoError(t, c.checkRoomForWAL(p.Ctx(), &f))
		require.Len(t, f.Warnings, want, size)
	}
}
