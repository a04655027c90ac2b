package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/host"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestRecoverDistributedTable follows both procedures of the manual for recovering one table. The nodes of the
// cluster authenticate to each other by password, so the workers would accept connections from a restored
// coordinator.
func TestRecoverDistributedTable(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	c := startGroupsWithBackups(t, []string{"a1"}, []string{"b1"})
	coordinator, worker := c.WaitPrimary(0), c.WaitPrimary(1)
	for _, mode := range []string{"both", "off"} {
		runCommand(c, coordinator, "config", "set", "postgresql_tls="+mode, "--yes")
		c.WaitHealthy()
	}
	waitMetadataInSync(c, coordinator)
	coordinator.Exec("app", "CREATE TABLE orders (id int PRIMARY KEY, state text)",
		"SELECT create_distributed_table('orders', 'id', shard_count => 4)",
		"INSERT INTO orders SELECT n, 'earlier' FROM generate_series(1, 100) n")
	point := waitRestorePoint(c, time.Now())
	waitRestorePoint(c, point.Add(time.Second))
	coordinator.Exec("app", "UPDATE orders SET state = 'today'")
	waitRestorePoint(c, time.Now())
	for g := range c.State().Groups {
		archiveNow(c, c.WaitPrimary(int(g)))
	}
	tools, err := host.FindTools(pgtest.Bin())
	require.NoError(t, err)
	replacements := func(dir string, more ...string) []string {
		return append(more, "/var/tmp/past", dir, "/usr/lib/postgresql/15/bin", tools.Dir,
			"matriarch-67bcb861-0", c.State().RepositoryName(0),
			"2026-03-01 11:42:00+00", point.UTC().Format("2006-01-02 15:04:05.999999+00"))
	}

	// The private copy of the coordinator must not reach a worker, even if its user loads Citus.
	dir := filepath.Join(makeScratchDir(t), "private")
	procedure := manual(t, "Bring back one table")
	procedure.run(coordinator)
	out, _ := procedure.try(coordinator, replacements(dir,
		"shared_preload_libraries=", "shared_preload_libraries=citus",
		"-f /var/tmp/past/orders.sql app", "app || true")...)
	if !strings.Contains(out, `invalid sslmode value: "cut-off"`) || strings.Contains(out, "today") {
		t.Errorf("Citus in the private copy was not cut off:\n%s", out)
	}

	dir = filepath.Join(c.Dir, "separate")
	manual(t, "A distributed table").run(coordinator, replacements(dir,
		"127.0.0.1", coordinator.IP, "--state-dir", "--pg-bin "+tools.Dir+" --state-dir")...)
	if running, _ := filepath.Glob(dir + "/*/pgdata/postmaster.pid"); len(running) > 0 {
		t.Errorf("the script left servers running: %v", running)
	}
	dump, err := os.ReadFile(filepath.Join(dir, "orders.sql"))
	if rows := strings.Count(string(dump), "\tearlier\n"); err != nil || rows != 100 {
		t.Errorf("the dump has %d rows from the target time, want 100: %v\n%s", rows, err, dump)
	}
	waitQueryResult(c, worker, "app", "SELECT count(*) FROM orders WHERE state = 'today'", 100)
}

// makeScratchDir returns a temporary directory in which PostgreSQL's account can create files.
func makeScratchDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "matriarch-past-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o777); err != nil { //nolint:gosec // postgres creates a directory in it
		t.Fatal(err)
	}
	return dir
}
