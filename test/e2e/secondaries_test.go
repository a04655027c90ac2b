package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestSecondaryReads checks that citus.use_secondary_nodes applies only to standbys and ends at a promotion, and that a
// dead standby loses its row on an idle cluster.
func TestSecondaryReads(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	const name = "citus.use_secondary_nodes"
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c1 := c.Bootstrap("c1")
	c2 := c.Join(0, "c2")[0]
	workers := c.Join(1, "a1", "a2")
	c.WaitHealthy()
	waitMetadataInSync(c, c1)
	c1.Exec("app", "CREATE TABLE notes (id bigint)", "SELECT create_distributed_table('notes', 'id', shard_count => 4)")
	waitValue := func(n *cluster.Node, sql, want string) {
		t.Helper()
		c.Eventually(sql+" on "+n.Name, func() error {
			if got, err := cluster.Query[string](n, "app", sql); err != nil || got != want {
				return fmt.Errorf("got %q, want %q: %w", got, want, err)
			}
			return nil
		})
	}

	mustRun(t, c1, "config", "set", "--group", "0", "-p", name+"=always", "--yes")
	waitValue(c2, "SHOW "+name, "always")
	c1.Exec("app", "INSERT INTO notes VALUES (1)")
	waitValue(c2, "SELECT count(*)::text FROM notes", "1")
	reader, err := c2.Connect(t.Context(), "app")
	require.NoError(t, err)
	defer func() { _ = reader.Close(t.Context()) }()
	mustRun(t, c1, "switchover", "--group", "0", "--yes")
	require.Error(t, reader.Ping(t.Context()), "a session that reads from secondaries survived the promotion")
	c2.Exec("app", "INSERT INTO notes VALUES (2)")
	waitValue(c1, "SHOW "+name, "always")
	c.WaitHealthy()

	standby := workers[1]
	if c.WaitPrimary(1) == standby {
		standby = workers[0]
	}
	const countRows = "SELECT count(*)::text FROM pg_dist_node WHERE groupid = 1 AND noderole = 'secondary'"
	waitValue(c2, countRows, "1")
	standby.PowerOff()
	waitValue(c2, countRows, "0")
	waitMetadataInSync(c, c1)
	waitMetadataInSync(c, c2)

	execOnSocket(t, c2, "ALTER SYSTEM SET "+name+" = always", "SELECT pg_reload_conf()")
	waitListContains(c, c2, name)
}
