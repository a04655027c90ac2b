package e2e

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestUnusualDatabaseNames manages databases whose names have a meaning in SQL, a shell, a connection string or
// pg_hba.conf.
func TestUnusualDatabaseNames(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	names := []string{cluster.Database, `-My "Café", it's a\b `, "postgresql://x?host=y", "replication"}
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c1 := c.Bootstrap("c1", "--database", names[0], "--database", fsm.FormatDatabases(names[1]))
	c.Join(1, "a1", "a2")
	c.WaitHealthy()
	require.Equal(t, names[:2], c.State().Cluster.Settings.Databases)
	mustRun(t, c1, "config", "set", "databases="+fsm.FormatDatabases(names...), "--yes")
	require.Len(t, waitMetadataInSync(c, c1), len(names))
	for _, name := range names {
		r := c1.CLI("psql", "--", name, "--", "-v", "ON_ERROR_STOP=1", "-c", "CREATE TABLE facts (id bigint)",
			"-c", "SELECT create_distributed_table('facts', 'id', shard_count => 2)",
			"-c", "INSERT INTO facts VALUES (1), (2), (3)")
		require.Zero(t, r.Code, "%s: %s", name, r.Err)
	}

	mustRun(t, c1, "switchover", "--group", "1", "--yes")
	waitMetadataInSync(c, c1)
	waitStatusCheck(c, c1, 0, "")
	c1.Exec(cluster.Database, "CREATE ROLE anna LOGIN PASSWORD '"+linkPassword+"'")
	for _, name := range names {
		r := runCommand(c, c1, "psql", "--", name, "--", "-Atc", "SELECT count(*) FROM facts")
		require.Equal(t, "3\n", r.Out, name)
		for _, format := range []string{"keywords", "uri"} {
			dsn := strings.TrimSpace(runCommand(c, c1, "dsn", "--format", format, "--", name).Out)
			psql := exec.CommandContext(t.Context(), pgtest.Tools(t).Path("psql"), "-XAt", "-U", "anna", "-d", dsn,
				"-c", "SELECT current_database()")
			psql.Env = append(psql.Environ(), "PGPASSWORD="+linkPassword)
			out, err := psql.CombinedOutput()
			require.NoError(t, err, "%s: %s", dsn, out)
			require.Equal(t, name+"\n", string(out))
		}
	}
}
