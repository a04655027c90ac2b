package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestMemberWithForeignShardsIsKept writes the rows that citus_promote_clone_and_rebalance leaves behind for a standby,
// so it also runs with the stand-in.
func TestMemberWithForeignShardsIsKept(t *testing.T) {
	needsCitus(t)
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coordinator := c.Bootstrap("c1")
	members := c.Join(1, "a1", "a2")
	c.WaitHealthy()
	primary := c.WaitPrimary(1)
	clone := others(members, primary)[0]
	runCommand(c, coordinator, "config", "set", "citus_secondaries=false", "--yes")
	runCommand(c, coordinator, "config", "set", "--group", "1", "mode=off", "--yes")
	waitQueryResult(c, coordinator, "app", "SELECT count(*) FROM pg_dist_node", 2)
	waitMetadataInSync(c, coordinator)
	coordinator.Exec("app", "CREATE TABLE t (id int)", "SELECT create_distributed_table('t', 'id', shard_count => 2)")
	register := fmt.Sprintf(`INSERT INTO pg_dist_node (groupid, nodename, nodeport) VALUES (5, '%s', 6432);
		UPDATE pg_dist_placement SET groupid = 5 WHERE shardid = (SELECT min(shardid) FROM pg_dist_shard)`, clone.IP)
	const unregister = "UPDATE pg_dist_placement SET groupid = 1; DELETE FROM pg_dist_node WHERE groupid = 5"
	const refusal = "on it as group 5"

	coordinator.Exec("app", register)
	waitOutput(c, "may have the only copy of shards", func() cluster.Result { return coordinator.CLI("status") })
	wantRefusal(t, coordinator.CLI("reinit", clone.Name, "--yes"), refusal)
	wantRefusal(t, coordinator.CLI("remove", clone.Name, "--yes"), refusal)
	wantRefusal(t, c.NewNode("x", 5).JoinOnly(c.Token, coordinator.Peer()), "group number 5 is in use")
	runCommand(c, coordinator, "maintenance", "begin", "--group", "1", "--yes")
	clone.Exec("postgres", "SELECT pg_promote()", "CREATE TABLE diverged ()")
	end := []string{"maintenance", "end", "--group", "1", "--primary", primary.Name, "--accept-data-loss", "--yes"}
	wantRefusal(t, coordinator.CLI(end...), refusal)

	// The maintenance ends while the rows are gone, and the member's agent finds them again before it rewinds.
	clone.Stop()
	runPgCtl(t, clone, "stop")
	coordinator.Exec("app", unregister)
	mustRun(t, coordinator, end...)
	coordinator.Exec("app", register)
	clone.Start()
	waitOutput(c, refusal, func() cluster.Result { return coordinator.CLI("status", clone.Name) })
	if aside, _ := filepath.Glob(clone.DataDir() + ".set-aside*"); len(aside) > 0 {
		t.Errorf("the member's data was set aside: %v", aside)
	}
	coordinator.Exec("app", unregister)
	waitQueryResult(c, clone, "postgres", "SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'", 1)
}
