package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestDriversSeeTheProxysContract checks with each driver what docs/guide/sessions.md promises for a switchover.
func TestDriversSeeTheProxysContract(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := startMovingCluster(cluster.New(t), "n2")
	c.WaitPrimary(0).Exec("app",
		"CREATE TABLE documents AS SELECT unnest('{a,b,b}'::text[]) AS tenant",
		"ALTER TABLE documents ENABLE ROW LEVEL SECURITY",
		"CREATE POLICY own ON documents USING (tenant = current_setting('app.tenant', true))",
		"CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', t, false)$$",
		"CREATE TABLE widgets AS SELECT 1 AS id", "GRANT ALL ON documents, widgets TO shop")
	var consoles []console
	for _, driver := range []string{"libpq", "pgx", "jdbc", "psycopg", "asyncpg"} {
		for _, via := range c.Nodes {
			consoles = append(consoles, openConsole(t, driver, via))
		}
	}
	c.Run("row-level security", func(t *testing.T) { checkRowSecurityMoves(t, c, consoles) })
	c.Run("PostGIS", func(t *testing.T) { checkPostGISMoves(t, c, consoles) })
	c.Run("staggered slow queries", func(t *testing.T) { checkSlowQueriesMove(t, c, consoles) })
	c.Run("migration", func(t *testing.T) { checkMigrationBreaksNoSession(t, c, consoles) })
}

// console is a driver's session. Its function run returns the first value of a statement, or "SQLSTATE" and the code.
type console struct {
	driver string
	run    func(sql string) string
}

func openConsole(t *testing.T, driver string, via *cluster.Node) console {
	url := strings.TrimSuffix(buildProxyURL(via, "shop"), "&channel_binding=require")
	args := []string{"/usr/bin/python3", "console.py", driver, url}
	format := "%s\n"
	switch driver {
	case "pgx":
		conn := openShopSession(t, via, "SELECT 1")
		return console{driver, func(sql string) string { return runWithPgx(t.Context(), conn, sql) }}
	case "jdbc":
		args = []string{"java", "-cp", "/usr/share/java/postgresql.jar", "Console.java", "jdbc:" + url}
	case "libpq": // psql prints one line for each statement, because the value is kept in a variable.
		args = []string{filepath.Join(pgtest.Bin(), "psql"), "-qX", url}
		format = "\\set value ''\n%s \\gset\n\\if :ERROR\n\\echo SQLSTATE :SQLSTATE\n\\else\n\\echo :value\n\\endif\n"
	}
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir, cmd.Stderr = "testdata/drivers", t.Output()
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatalf("%v: `deploy/deps.sh full` installs the drivers", err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	lines := bufio.NewScanner(out)
	return console{driver, func(sql string) string {
		if _, err := fmt.Fprintf(in, format, sql); err != nil || !lines.Scan() {
			return "the driver has exited"
		}
		return lines.Text()
	}}
}

func runWithPgx(ctx context.Context, conn *pgx.Conn, sql string) (value string) {
	rows, _ := conn.Query(ctx, sql)
	for rows.Next() {
		values, _ := rows.Values()
		value = fmt.Sprint(values[0])
	}
	if failure, isFromServer := errors.AsType[*pgconn.PgError](rows.Err()); isFromServer {
		return "SQLSTATE " + failure.Code
	} else if rows.Err() != nil {
		return rows.Err().Error()
	}
	return value
}

func (c console) expect(t *testing.T, sql, want string) {
	t.Helper()
	if got := c.run(sql); got != want {
		t.Errorf("%s: %s: got %q, want %q", c.driver, sql, got, want)
	}
}

// switchOverAndKeepSessions returns the output of a switchover that must end no session.
func switchOverAndKeepSessions(t *testing.T, c *cluster.Cluster) string {
	t.Helper()
	r, _ := switchOver(c, c.Nodes[0], "--yes")
	if strings.Contains(r.Out, "Ended") {
		t.Errorf("the switchover has ended sessions:\n%s", r.Out)
	}
	c.WaitHealthy()
	return r.Out
}

func checkRowSecurityMoves(t *testing.T, c *cluster.Cluster, consoles []console) {
	const count = "SELECT count(*) AS value FROM documents"
	ways := []struct{ sql, result, rows string }{
		{"SET app.tenant = a", "", "1"}, {"SELECT enter('b') AS value", "b", "2"},
	}
	for i, session := range consoles {
		session.expect(t, ways[i%2].sql, ways[i%2].result)
		session.expect(t, count, ways[i%2].rows)
	}
	switchOverAndKeepSessions(t, c)
	for i, session := range consoles {
		session.expect(t, count, ways[i%2].rows)
	}
}

func checkPostGISMoves(t *testing.T, c *cluster.Cluster, consoles []console) {
	p := c.WaitPrimary(0)
	if !query[bool](t, p, "SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = 'postgis')") {
		t.Skip("PostGIS is not installed for this PostgreSQL")
	}
	p.Exec("app", "CREATE EXTENSION postgis", "CREATE TABLE places AS SELECT ST_MakePoint(1, 1) AS location",
		"CREATE INDEX ON places USING gist (location)", "GRANT ALL ON places TO shop")
	c.WaitHealthy()
	const nearby = "SELECT count(*) AS value FROM places WHERE ST_DWithin(location, ST_MakePoint(0, 0), 2)"
	for _, session := range consoles {
		session.expect(t, nearby, "1")
	}
	switchOverAndKeepSessions(t, c)
	for _, session := range consoles {
		session.expect(t, nearby, "1")
	}
}

// checkSlowQueriesMove keeps ten sessions busy with queries of about one second. The clock staggers their ends, so
// there is never a moment without a slow query.
func checkSlowQueriesMove(t *testing.T, c *cluster.Cluster, consoles []console) {
	running, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	for i, session := range consoles {
		sql := fmt.Sprintf("SELECT 1 AS value FROM pg_sleep(1.5 - (extract(epoch FROM now()) + 0.%d) %% 1)", i)
		clients.Go(func() {
			for isLast := false; !isLast && !t.Failed(); {
				isLast = running.Err() != nil
				session.expect(t, sql, "1")
			}
		})
	}
	waitQueryResult(c, c.WaitPrimary(0), "app",
		"SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop' AND query ~ 'pg_sleep'", len(consoles))
	if out := switchOverAndKeepSessions(t, c); !strings.Contains(out, "Paused: the proxies held new transactions for") {
		t.Errorf("the switchover does not report the pause:\n%s", out)
	}
}

// checkMigrationBreaksNoSession changes the result of a statement that all drivers but psql have prepared.
func checkMigrationBreaksNoSession(t *testing.T, c *cluster.Cluster, consoles []console) {
	const sql = "SELECT id AS value, * FROM widgets"
	for _, session := range consoles {
		for range 10 { // JDBC and psycopg prepare a statement after five executions.
			session.expect(t, sql, "1")
		}
	}
	c.WaitPrimary(0).Exec("app", "ALTER TABLE widgets ADD colour text")
	r, _ := switchOver(c, c.Nodes[0], "--yes")
	ended := 0
	for _, session := range consoles {
		// If an idle session ends, asyncpg reports only 08003, and psycopg only the message.
		switch got := session.run(sql); {
		case got == "SQLSTATE 57P01" || got == "SQLSTATE 08003" || strings.Contains(got, "administrator command"):
			ended++
		case got != "1":
			t.Errorf("%s neither works nor has ended: %s", session.driver, got)
		}
	}
	if listed := strings.Count(r.Out, "is no longer valid"); listed != ended || ended == 0 {
		t.Errorf("%d sessions have ended, but the switchover lists %d:\n%s", ended, listed, r.Out)
	}
}
