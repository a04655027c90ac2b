package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

// wantRefusal checks that a command has failed, and that its error output contains the given text.
func wantRefusal(t *testing.T, r cluster.Result, words string) {
	t.Helper()
	if r.Code == 0 || !strings.Contains(r.Err, words) {
		t.Fatalf("want a refusal with %q: exit %d\n%s%s", words, r.Code, r.Out, r.Err)
	}
}

// waitOutput repeats a command until its output contains the given text.
func waitOutput(c *cluster.Cluster, words string, command func() cluster.Result) {
	c.T.Helper()
	c.Eventually("the output contains "+words, func() error {
		if r := command(); !strings.Contains(r.Out+r.Err, words) {
			return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		return nil
	})
}

// waitQueryResult waits until a query returns the wanted number.
func waitQueryResult(c *cluster.Cluster, n *cluster.Node, database, sql string, want int) {
	c.T.Helper()
	c.Eventually(n.Name+": "+sql, func() error {
		got, err := cluster.Query[int](n, database, sql)
		if err == nil && got != want {
			err = fmt.Errorf("%d, want %d", got, want)
		}
		return err
	})
}

// legacyCitus creates an unmanaged Citus cluster with a coordinator and the worker groups 3 and 7. As in many real
// installations, Citus is also installed in the database postgres.
func legacyCitus(t *testing.T, c *cluster.Cluster) (coord, w3, w7 *legacy) {
	t.Helper()
	databases := []string{"postgres", "shop"}
	server := func(name string, group int) *legacy {
		l := newLegacy(t, c, name, "shared_preload_libraries = citus", "citus.recover_2pc_interval = -1",
			"citus.node_conninfo = 'sslmode=prefer'", fmt.Sprintf("shop.origin = %d", group))
		l.Group = group
		l.editFile("pg_hba.conf", func(s string) string { return "host all all 127.0.0.0/8 trust\n" + s })
		for _, db := range databases {
			l.psql(db, "SELECT pg_reload_conf()", "CREATE EXTENSION citus")
		}
		return l
	}
	coord, w3, w7 = server("c1", 0), server("a1", 3), server("b1", 7)
	for _, db := range databases {
		coord.psql(db, "SELECT citus_set_coordinator_host('"+coord.IP+"', 6432)",
			"SELECT citus_add_node('"+w3.IP+"', 6432, 3)", "SELECT citus_add_node('"+w7.IP+"', 6432, 7)")
	}
	coord.psql("shop", "CREATE TABLE items (n int)", "SELECT create_distributed_table('items', 'n', shard_count => 4)",
		"INSERT INTO items SELECT generate_series(1, 100)")
	return coord, w3, w7
}

// TestAdoptCitus checks that a Citus cluster can be adopted one server at a time, and serves clients between the steps.
func TestAdoptCitus(t *testing.T) {
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coord, w3, w7 := legacyCitus(t, c)
	join := func(n *cluster.Node, more ...string) cluster.Result { // without --group
		return n.CLI(append([]string{
			"join", coord.Peer(), "--token", c.Token, "--adopt", "--name", n.Name, "--state-dir", n.Dir,
			"--listen", n.Peer(), "--api", n.API(), "--pg-listen", n.PG(), "--pg-bin", pgtest.Bin(),
		}, more...)...)
	}
	items := 100
	serves := func() {
		t.Helper()
		items += 20
		got := coord.psql("shop", "INSERT INTO items SELECT generate_series(1, 20)", "SELECT count(*) FROM items")
		if got != fmt.Sprint(items) {
			t.Fatalf("%s items, want %d", got, items)
		}
	}
	// Each transaction is committed on the coordinator, and left prepared on the worker.
	for _, w := range []*legacy{w3, w7} {
		gid := fmt.Sprintf("citus_0_999999_999999_%d", w.Group)
		w.psql("shop", "BEGIN", "INSERT INTO orders VALUES (1)", "PREPARE TRANSACTION '"+gid+"'")
		coord.psql("shop",
			fmt.Sprintf("INSERT INTO pg_dist_transaction (groupid, gid) VALUES (%d, '%s')", w.Group, gid))
	}
	const rows = `SELECT string_agg(concat_ws(' ', nodeid, groupid, nodename, isactive), ', ' ORDER BY nodeid)
		FROM pg_dist_node`
	before, running := coord.psql("shop", rows), w3.PID(cluster.Postmaster)

	wantRefusal(t, w3.BootstrapOnly("--adopt"), "the server is a worker, group 3")
	wantRefusal(t, coord.BootstrapOnly("--adopt"), "without verifying them")
	c.Adopt(coord.Node, "--yes")
	c.WaitPrimary(0)
	waitOutput(c, "group 7 ("+w7.PG()+") is not managed yet",
		func() cluster.Result { return coord.CLI("citus", "status") })
	serves()

	standby := c.NewNode("a2", 3)
	wantRefusal(t, standby.JoinOnly(c.Token, coord.Peer()), "join --adopt")
	wantRefusal(t, join(w3.Node, "--group", "3", "--data-dir", w7.DataDir()),
		w7.DataDir()+": the server belongs to group 7, not group 3")
	waitOutput(c, "pg_dist_node lists group 7 at "+w7.PG(),
		func() cluster.Result { return join(w3.Node, "--data-dir", w7.DataDir()) })
	// The worker now looks like a data directory from before a shard move.
	w3.psql("shop", "UPDATE pg_dist_placement SET groupid = 10 - groupid")
	waitOutput(c, "a1 does not belong to this coordinator\nDETAIL:  in database shop this server's shards differ",
		func() cluster.Result { return join(w3.Node) })
	w3.psql("shop", "UPDATE pg_dist_placement SET groupid = 10 - groupid")
	if n := w3.psql("postgres", "SELECT count(*) FROM pg_roles WHERE rolname LIKE 'matriarch%'"); n != "0" {
		t.Errorf("a worker that was refused has %s roles of Matriarch", n)
	}

	for range 2 {
		waitOutput(c, "a1 of group 3 has joined", func() cluster.Result { return join(w3.Node) })
	}
	wantRefusal(t, standby.JoinOnly(c.Token, coord.Peer()), "waiting for the data of node a1")
	w3.Start()
	waitQueryResult(c, c.WaitPrimary(3), "shop", "SELECT count(*) FROM orders", 2)
	serves()
	if now := coord.psql("shop", rows); now != before || w3.PID(cluster.Postmaster) != running {
		t.Errorf("the worker was restarted, or the rows %s became %s", before, now)
	}

	// Each group keeps its own parameters and access rules.
	waitQueryResult(c, w3.Node, "shop", "SELECT setting::int FROM pg_file_settings WHERE name = 'shop.origin' "+
		"AND sourcefile LIKE '%/managed.conf'", 3)
	wantRefusal(t, coord.CLI("config", "set", "--add-hba", "host shop old all reject"), "no effect on a1, c1")

	w7.stopServer(syscall.SIGINT)
	waitOutput(c, "b1 of group 7 has joined", func() cluster.Result { return join(w7.Node) })
	w7.Start()
	// The commit record for group 7 must have survived the transaction recovery of group 3.
	waitQueryResult(c, c.WaitPrimary(7), "shop", "SELECT count(*) FROM orders", 2)

	waitOutput(c, "cluster_id", func() cluster.Result { return standby.JoinOnly(c.Token, coord.Peer()) })
	standby.Start()
	c.WaitHealthy()
	if d := waitMetadataInSync(c, coord.Node); len(d) != 2 {
		t.Errorf("want the databases postgres and shop: %+v", d)
	}
	mustRun(t, coord.Node, "psql", "shop", "--", "-c", "CREATE TABLE by_operator ()", "-c", "TABLE public.by_operator")
	// The coordinator still reads its own pg_ident.conf, and must admit the extension's new owner by certificate.
	for _, mode := range []string{"both", "on"} {
		runCommand(c, coord.Node, "config", "set", "postgresql_tls="+mode, "--yes")
		waitMetadataInSync(c, coord.Node)
	}
	waitQueryResult(c, coord.Node, "shop",
		"SELECT count(*) FROM pg_extension WHERE extname = 'citus' AND extowner = 'matriarch_manager'::regrole", 1)
	c.WaitHealthy()
	w3.PowerOff()
	c.WaitPrimary(3, w3.Node)
	waitQueryResult(c, coord.Node, "shop", "SELECT count(*) FROM items", items)
}
