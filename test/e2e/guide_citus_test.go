package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/transcript"
)

// TestGuideCitusWorkers runs the commands of docs/guide/citus-workers.md.
func TestGuideCitusWorkers(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c.UsesDefaultProxy = true
	coordinator := c.Bootstrap("coord-1")
	c.Join(1, "work1-1")
	c.WaitHealthy()
	waitMetadataInSync(c, coordinator)
	coordinator.Exec("app", "CREATE TABLE orders (id bigint PRIMARY KEY)",
		"SELECT create_distributed_table('orders', 'id', shard_count => 4)",
		"INSERT INTO orders SELECT generate_series(1, 10000)")
	c.NewNode("work2-1", 2)
	c.NewNode("work2-2", 2)

	page := transcript.NewHosts(c).Open("citus-workers.md")
	page.RunBefore("citus status")
	waitMetadataInSync(c, coordinator)
	page.Await("citus status", "is in sync on every primary")
	require.Regexp(t, `shards to move: 2 \(\d+ kB\)`, page.Run("rebalance --plan"))
	page.Optional(`^app: job \d+ (scheduled|running)|^  public\.`) // The command samples the progress once a second.
	page.Run("rebalance --watch")
	page.RunSection("5. Check the result")

	// The refusal needs shards that should move, and a table without a primary key among them.
	coordinator.Exec("app", "CREATE TABLE events (id bigint)",
		"SELECT create_distributed_table('events', 'id', colocate_with => 'orders')",
		"INSERT INTO events SELECT id FROM orders",
		`SELECT citus_move_shard_placement(shardid, source.nodeid, target.nodeid, 'block_writes')
		FROM pg_dist_shard JOIN pg_dist_placement USING (shardid) JOIN pg_dist_node source USING (groupid),
			pg_dist_node target
		WHERE logicalrelid = 'orders'::regclass AND source.groupid = 2 AND source.noderole = 'primary'
			AND target.groupid = 1`)
	page.Optional(`^\| public\.`) // The order of colocated shards is Citus' choice.
	require.Contains(t, page.Refuse("citus rebalance"), "block_writes")
}
