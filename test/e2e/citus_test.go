package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

const factRows = 1000

// needsCitus skips the test if neither Citus nor its stand-in is installed.
func needsCitus(t *testing.T) {
	t.Helper()
	tools := pgtest.Tools(t)
	lib, err := exec.Command(tools.Path("pg_config"), "--pkglibdir").Output()
	if err == nil {
		_, err = os.Stat(filepath.Join(strings.TrimSpace(string(lib)), "citus.so"))
	}
	if err != nil {
		t.Skip("needs Citus, or the stand-in of `make test`")
	}
}

// withWorkers starts a Citus cluster with two coordinator nodes, a worker group of one node, and a worker group of two.
func withWorkers(t *testing.T, prepare ...func(*cluster.Cluster)) *cluster.Cluster {
	t.Helper()
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	for _, f := range prepare {
		f(c)
	}
	coordinator := c.Bootstrap("c1")
	c.Join(0, "c2")
	c.Join(1, "a1")
	c.Join(2, "b1")
	// Group 1 has no standby, so it takes shards only if it is registered before group 2 has one.
	c.WaitHealthy()
	waitMetadataInSync(c, coordinator)
	c.Join(2, "b2")
	c.WaitHealthy()
	return c
}

// waitStatusCheck waits until `status --check` exits with the given code, and prints the given text.
func waitStatusCheck(c *cluster.Cluster, from *cluster.Node, code int, text string) {
	c.T.Helper()
	c.Eventually("status --check says "+text, func() error {
		if r := from.CLI("status", "--check"); r.Code != code || !strings.Contains(r.Out, text) {
			return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		return nil
	})
}

// waitMetadataInSync waits until `citus status --check` succeeds, and returns its result.
func waitMetadataInSync(c *cluster.Cluster, from *cluster.Node, args ...string) []view.CitusStatus {
	c.T.Helper()
	var out []view.CitusStatus
	c.Eventually("the Citus metadata is in sync", func() error {
		r := from.CLI(append([]string{"--output", "json", "citus", "status", "--check"}, args...)...)
		if r.Code != 0 {
			return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		return json.Unmarshal([]byte(r.Out), &out)
	})
	return out
}

// runCommand runs a command that must succeed, and returns its result.
func runCommand(c *cluster.Cluster, from *cluster.Node, args ...string) cluster.Result {
	c.T.Helper()
	r := from.CLI(args...)
	if r.Code != 0 {
		c.T.Fatalf("%s: exit %d\n%s%s", strings.Join(args, " "), r.Code, r.Out, r.Err)
	}
	return r
}

func query[V any](t *testing.T, n *cluster.Node, sql string) V {
	t.Helper()
	v, err := cluster.Query[V](n, "app", sql)
	if err != nil {
		t.Fatalf("on %s: %s: %v", n.Name, sql, err)
	}
	return v
}

// TestCitus runs the common operator procedures on a Citus cluster.
func TestCitus(t *testing.T) {
	needsCitus(t)
	c := withWorkers(t)
	a1, b1, b2 := c.Named("a1"), c.Named("b1"), c.Named("b2")

	c.Run("status", func(t *testing.T) {
		d := waitMetadataInSync(c, b2)
		require.Len(t, d, 1)
		require.Equal(t, "app", d[0].Database)
		require.Len(t, d[0].Nodes, 3)
		c.Eventually("both standbys have rows", func() error {
			if n := len(waitMetadataInSync(c, b2)[0].Nodes[0].Rows); n != 5 {
				return fmt.Errorf("%d rows", n)
			}
			return nil
		})
		c.Eventually("the text output reports the same", func() error { // A sync may be in progress.
			r := a1.CLI("citus", "status")
			if !strings.Contains(r.Out, "in sync on every primary") || !strings.Contains(r.Out, "secondary") {
				return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
	})

	c.Run("status --check needs a client that reaches every worker", func(*testing.T) {
		waitStatusCheck(c, a1, 0, "All groups accept writes")
		// Only the coordinator's connections to the workers fail, and only for the probe's role.
		coord := c.WaitPrimary(0)
		coord.Exec("app", "INSERT INTO pg_dist_authinfo VALUES (0, 'matriarch_probe', 'sslcert=/nonexistent')")
		waitStatusCheck(c, a1, 1, "could not query group 1 in database app")
		coord.Exec("app", "DELETE FROM pg_dist_authinfo WHERE rolename = 'matriarch_probe'")
		// Every distributed query needs the catalog of shard placements.
		coord.Exec("app", "REVOKE SELECT ON pg_dist_placement FROM PUBLIC")
		waitStatusCheck(c, a1, 1, "pg_dist_placement")
		coord.Exec("app", "GRANT SELECT ON pg_dist_placement TO PUBLIC")
		waitStatusCheck(c, a1, 0, "All groups accept writes")
	})

	c.Run("a manually changed row is repaired", func(t *testing.T) {
		coord := c.WaitPrimary(0)
		const portQuery = "SELECT nodeport FROM pg_dist_node WHERE groupid = 1 AND noderole = 'primary'"
		wrong := fmt.Sprintf("%s:%d", a1.IP, 1+query[int](t, coord, portQuery))
		at := time.Now()
		coord.Exec("app", "UPDATE pg_dist_node SET nodeport = nodeport + 1 WHERE groupid = 1 AND noderole = 'primary'")
		c.Eventually("the row is repaired", func() error {
			n, err := cluster.Query[int](coord, "app", portQuery)
			if err == nil && a1.PG() != fmt.Sprintf("%s:%d", a1.IP, n) {
				err = fmt.Errorf("port %d", n)
			}
			return err
		})
		logDuration(t, "the repair", time.Since(at))
		c.Eventually("a node logs the repair", func() error {
			for _, n := range c.Nodes {
				for line := range strings.Lines(n.Log()) {
					if strings.Contains(line, "repair") && strings.Contains(line, "points to "+wrong) {
						return nil
					}
				}
			}
			return errNotYet
		})
		waitMetadataInSync(c, a1)
	})

	c.WaitPrimary(0).Exec("app", "CREATE TABLE facts (id bigint PRIMARY KEY)",
		"SELECT create_distributed_table('facts', 'id', shard_count => 8)",
		fmt.Sprintf("INSERT INTO facts SELECT generate_series(1, %d)", factRows))
	c.Run("a worker fails over", func(t *testing.T) { failOverWithMetadata(t, c, 2) })
	c.Run("the coordinator fails over", func(t *testing.T) { failOverWithMetadata(t, c, 0) })
	c.RunLimited(2, cluster.Subtest{Name: "a database is added and removed", Run: func(t *testing.T) {
		if r := a1.CLI("config", "set", "databases=app,web"); r.Code != 0 {
			t.Fatalf("exit %d %s", r.Code, r.Err)
		}
		d := waitMetadataInSync(c, a1, "--database", "web")
		require.Len(t, d, 1)
		require.Equal(t, "web", d[0].Database)
		require.Len(t, d[0].Nodes, 3)
		c.WaitPrimary(0).Exec("web", "CREATE TABLE pages (id bigint)",
			"SELECT create_distributed_table('pages', 'id', shard_count => 4)",
			"INSERT INTO pages SELECT generate_series(1, 10)")
		n, err := cluster.Query[int](a1, "web", "SELECT count(*)::int FROM pages")
		require.NoError(t, err)
		require.Equal(t, 10, n)
		c.WaitPrimary(0).Exec("web", "DROP TABLE pages")
		unlistDatabase(c, a1, "app", "web")
		// Only Citus itself may stay in the database: the deadlock detector of each worker keeps a session open.
		c.Eventually("Matriarch closes its sessions in the database", func() error {
			names, err := cluster.Query[[]string](c.WaitPrimary(0), "app", `SELECT array(SELECT application_name
				FROM pg_stat_activity WHERE datname = 'web' AND backend_type = 'client backend'
				AND application_name NOT LIKE 'citus\_internal%')`)
			if err == nil && len(names) > 0 {
				err = fmt.Errorf("sessions remain: %q", names)
			}
			return err
		})
		c.WaitPrimary(0).Exec("postgres", "DROP DATABASE web WITH (FORCE)")
		r := a1.CLI("config", "set", "citus_pool_port=1")
		require.Equal(t, 1, r.Code, "a port without a connection pool")
		require.Contains(t, r.Err, "nothing was changed")
		require.Contains(t, r.Err, a1.Name+": ")
		if n := len(waitMetadataInSync(c, a1)); n != 1 {
			t.Errorf("%d databases", n)
		}
	}}, cluster.Subtest{Name: "a session survives two switchovers", Run: func(t *testing.T) {
		copyAcrossSwitchovers(t, c, a1)
	}}, cluster.Subtest{Name: "drain, then rebalance across a failover", Run: func(t *testing.T) {
		c.Eventually("a group with the only copy of shards is not removed", func() error {
			r := a1.CLI("citus", "remove-group", "2", "--yes")
			if r.Code == 0 {
				t.Fatal("the group was removed")
			}
			if r.Code != 1 || !strings.Contains(r.Err, "facts shard ") {
				return fmt.Errorf("exit %d %s", r.Code, r.Err)
			}
			return nil
		})
		runCommand(c, a1, "citus", "drain", "2", "--watch", "--interval", "0.2")
		const shards = "SELECT count(*)::int FROM pg_dist_placement WHERE groupid = 2"
		if n := query[int](t, c.WaitPrimary(0), shards); n != 0 {
			t.Errorf("%d shards are left", n)
		}
		waitMetadataInSync(c, a1)
		rebalanceAcrossFailover(t, c, a1)
	}}, cluster.Subtest{Name: "a group is removed, and another joins with a rebalance", Run: func(t *testing.T) {
		removeWorkerGroup(t, c, a1, b1, b2)
		c.Flags = append(c.Flags, "--rebalance")
		c.Join(3, "d1")
		coord := c.WaitPrimary(0)
		c.Eventually("the new group has shards", func() error {
			if n := query[int](t, coord, "SELECT count(*)::int FROM pg_dist_placement WHERE groupid = 3"); n == 0 {
				return errNotYet
			}
			return nil
		})
		if got := query[int](t, coord, "SELECT count(*)::int FROM facts"); got != factRows {
			t.Errorf("%d rows, not %d", got, factRows)
		}
	}})
}

// failOverWithMetadata powers off a group's primary. While that host is down, pg_dist_node must follow the new primary,
// and all rows of the table facts must be writable.
func failOverWithMetadata(t *testing.T, c *cluster.Cluster, group int) {
	old := c.WaitPrimary(group)
	old.PowerOff()
	next := c.WaitPrimary(group, old)
	waitMetadataInSync(c, next)
	wantPrimaryInMetadata(t, c, group)
	const updateAll = "WITH updated AS (UPDATE facts SET id = id RETURNING id) SELECT count(*)::int FROM updated"
	if n := query[int](t, c.WaitPrimary(0), updateAll); n != factRows {
		t.Errorf("%d rows, want %d", n, factRows)
	}
	old.Start()
	c.WaitHealthy()
	waitMetadataInSync(c, next)
}

// wantPrimaryInMetadata checks that pg_dist_node on every primary has the address of a group's primary.
func wantPrimaryInMetadata(t *testing.T, c *cluster.Cluster, group int) {
	t.Helper()
	const address = "SELECT nodename || ':' || nodeport FROM pg_dist_node WHERE noderole = 'primary' AND groupid = %d"
	want := c.WaitPrimary(group).PG()
	for _, id := range c.State().GroupIDs() {
		p := c.WaitPrimary(int(id))
		if got := query[string](t, p, fmt.Sprintf(address, group)); got != want {
			t.Errorf("pg_dist_node on %s has %s for group %d, want %s", p.Name, got, group, want)
		}
	}
}

// copyAcrossSwitchovers copies rows into every group from one session, while one group switches over twice. The session
// must drop its cached connections to the stopped server before that server becomes primary again.
func copyAcrossSwitchovers(t *testing.T, c *cluster.Cluster, from *cluster.Node) {
	coord := c.WaitPrimary(0)
	coord.Exec("app", "CREATE TABLE notes (id bigint)",
		"SELECT create_distributed_table('notes', 'id', shard_count => 8)")
	const groups = "SELECT count(DISTINCT groupid)::int FROM pg_dist_placement WHERE groupid > 0"
	if n := query[int](t, coord, groups); n != 2 {
		t.Fatalf("shards are in %d groups", n)
	}
	session, err := coord.Connect(t.Context(), "app")
	require.NoError(t, err)
	defer session.Close(context.WithoutCancel(t.Context()))
	for i := range 3 {
		var rows [][]any
		for id := range 100 {
			rows = append(rows, []any{int64(1000*i + id)})
		}
		_, err := session.CopyFrom(t.Context(), pgx.Identifier{"notes"}, []string{"id"}, pgx.CopyFromRows(rows))
		if err != nil {
			t.Errorf("after %d switchovers: %v", i, err)
		}
		if i == 2 {
			break
		}
		mustRun(t, from, "switchover", "--group", "2", "--force", "--yes")
		c.WaitHealthy()
		waitMetadataInSync(c, from) // Citus has updated the workers.
		wantPrimaryInMetadata(t, c, 2)
	}
	coord.Exec("app", "DROP TABLE notes")
}

// rebalanceAcrossFailover powers off the coordinator's primary during a rebalance.
func rebalanceAcrossFailover(t *testing.T, c *cluster.Cluster, from *cluster.Node) {
	old := c.WaitPrimary(0)
	standin := strings.Contains(query[string](t, old, "SELECT citus_version()"), "stand-in")
	if standin { // Without a delay, the stand-in moves shards instantly.
		old.Exec("app", "ALTER SYSTEM SET citus_standin.task_delay = 2000", "SELECT pg_reload_conf()")
	}
	runCommand(c, from, "citus", "drain", "2", "--undo")
	if !standin { // A move waits for this transaction, which ends with the coordinator.
		conn, err := old.Connect(t.Context(), "app")
		require.NoError(t, err)
		defer conn.Close(t.Context())
		_, err = conn.Exec(t.Context(), "BEGIN; DELETE FROM facts")
		require.NoError(t, err)
	}
	if r := runCommand(c, from, "citus", "rebalance", "--plan"); !strings.Contains(r.Out, "facts") {
		t.Errorf("%s%s", r.Out, r.Err)
	}
	const jobs = "SELECT count(*)::int FROM pg_dist_background_job"
	before := query[int](t, old, jobs)
	end := make(chan cluster.Result, 1)
	go func() { end <- from.CLI("citus", "rebalance", "--watch", "--interval", "0.2") }()
	c.Catch("shards move", func() bool {
		const moving = "SELECT count(*)::int FROM get_rebalance_progress() WHERE progress = 1"
		return query[int](t, old, jobs) > before && query[int](t, old, moving) > 0
	})
	if r := from.CLI("switchover", "--group", "1", "--dry-run"); r.Code != 1 {
		t.Errorf("a switchover while shards move: exit %d\n%s%s", r.Code, r.Out, r.Err)
	}
	old.PowerOff()
	p := c.WaitPrimary(0, old)
	select {
	case r := <-end:
		if r.Code != 0 || !strings.Contains(r.Out, "finished") {
			t.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		t.Log(r.Out)
	case <-time.After(2 * time.Minute):
		t.Fatal("the rebalance did not finish")
	}
	c.Eventually("shards are in group 2", func() error {
		n, err := cluster.Query[int](p, "app", "SELECT count(*)::int FROM pg_dist_placement WHERE groupid = 2")
		if err != nil || n == 0 {
			return fmt.Errorf("%d shards (%w)", n, err)
		}
		return nil
	})
	if n := query[int](t, p, "SELECT count(*)::int FROM facts"); n != factRows {
		t.Errorf("%d rows, want %d", n, factRows)
	}
	old.Start()
	c.WaitHealthy()
	waitMetadataInSync(c, from)
}

// removeWorkerGroup removes group 2, adds it back, and then removes it again with all its nodes.
func removeWorkerGroup(t *testing.T, c *cluster.Cluster, from, b1, b2 *cluster.Node) {
	run := func(args ...string) { runCommand(c, from, args...) }
	groups := func() int {
		return query[int](t, c.WaitPrimary(0), "SELECT count(DISTINCT groupid)::int FROM pg_dist_node")
	}
	run("citus", "drain", "2", "--dry-run")
	run("citus", "drain", "2", "--watch", "--interval", "0.2")
	run("citus", "remove-group", "2", "--dry-run")
	run("citus", "remove-group", "2", "--yes")
	if n := groups(); n != 2 {
		t.Errorf("%d groups are registered", n)
	}
	run("citus", "add-group", "2")
	c.Eventually("the group is registered again", func() error {
		if n := groups(); n != 3 {
			return fmt.Errorf("%d groups are registered", n)
		}
		return nil
	})
	run("citus", "remove-group", "2", "--yes")
	waitMetadataInSync(c, from)
	last := c.WaitPrimary(2)
	first := others([]*cluster.Node{b1, b2}, last)[0]
	for _, n := range []*cluster.Node{first, last} {
		run("remove", n.Name, "--yes")
		if code := n.WaitExit(); code != 0 {
			t.Errorf("%s ended with code %d", n.Name, code)
		}
		waitNoProcesses(c, n)
		if _, err := os.Stat(n.DataDir() + "/PG_VERSION"); err != nil {
			t.Errorf("the data directory of %s: %v", n.Name, err)
		}
	}
	log, err := os.ReadFile(last.Dir + "/postgresql.log")
	if err != nil || !strings.Contains(string(log[max(0, len(log)-400):]), "database system is shut down") {
		t.Errorf("the group's last server was not shut down cleanly (%v)", err)
	}
	if _, there := c.State().Groups[2]; there {
		t.Error("the group is still there")
	}
	waitMetadataInSync(c, from)
	if n := query[int](t, from, "SELECT count(*)::int FROM facts"); n != factRows {
		t.Errorf("%d rows, want %d", n, factRows)
	}
}

// unlistDatabase removes db from the databases setting, and waits until list reports that. Only the Raft leader that
// managed the database reports it, so the steps are repeated if the leader changes in between.
func unlistDatabase(c *cluster.Cluster, n *cluster.Node, others, db string) {
	c.T.Helper()
	set := func(dbs string) {
		if r := n.CLI("config", "set", "databases="+dbs); r.Code != 0 {
			c.T.Fatalf("exit %d %s", r.Code, r.Err)
		}
	}
	for range 5 {
		reported := false
		set(others + "," + db)
		var term uint64
		c.WaitState("the leader manages "+db, func(st view.Status) error {
			term = st.Raft.Term
			b, err := json.Marshal(st.Metadata)
			if err != nil || !strings.Contains(string(b), fmt.Sprintf("%q:%q", "database", db)) {
				return fmt.Errorf("%s (%w)", b, err)
			}
			return nil
		})
		set(others)
		c.WaitState("the database is reported as unlisted", func(st view.Status) error {
			reported = st.Metadata != nil && slices.Contains(st.Metadata.UnlistedDatabases, db) &&
				strings.Contains(n.CLI("list").Out, "database "+db+" is no longer listed in the setting")
			if !reported && st.Raft.Term == term {
				return errNotYet
			}
			return nil
		})
		if reported {
			return
		}
	}
	c.T.Fatalf("the Raft leader changed five times before it reported %s as unlisted", db)
}
