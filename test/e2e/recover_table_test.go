package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup/pastcopy"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// openedPast is a running 'matriarch backup open'.
type openedPast struct {
	pastcopy.Access

	t       *testing.T
	command *exec.Cmd
}

func openPast(t *testing.T, n *cluster.Node, at time.Time) openedPast {
	t.Helper()
	to := at.UTC().Format("2006-01-02 15:04:05.999999+00")
	past := openedPast{t: t, command: n.Command("backup", "open", "--to", to, "--output", "json")}
	var progress bytes.Buffer
	past.command.Stderr = &progress
	out, err := past.command.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, past.command.Start())
	if err := json.NewDecoder(out).Decode(&past.Access); err != nil {
		t.Fatalf("the copy did not open: %v, %v\n%s", err, past.command.Wait(), &progress)
	}
	return past
}

func (p openedPast) query(sql string) string {
	p.t.Helper()
	out, err := exec.CommandContext(p.t.Context(), findPostgresProgram(p.t, "psql"), //nolint:gosec // the test's SQL
		"-XAt", "-h", p.Host, "-p", fmt.Sprint(p.Port), "-U", p.User, "-c", sql, cluster.Database).CombinedOutput()
	require.NoError(p.t, err, "%s", out)
	return string(out)
}

// wantIsolated checks that the copy has no way to production or to the repository, and admits no ordinary role.
func (p openedPast) wantIsolated() {
	p.t.Helper()
	require.Equal(p.t, "off||0\n", p.query("SELECT current_setting('archive_mode'), "+
		"current_setting('listen_addresses'), current_setting('max_logical_replication_workers')"))
	root := filepath.Dir(filepath.Dir(p.Host))
	require.Equal(p.t, "t\n", p.query("SELECT bool_and(starts_with(nodename, '"+root+"/')) FROM pg_dist_node"))
	out, err := exec.CommandContext(p.t.Context(), findPostgresProgram(p.t, "psql"), //nolint:gosec // the test's copy
		"-Xw", "-h", p.Host, "-p", fmt.Sprint(p.Port), "-U", "tenant", "-c", "", cluster.Database).CombinedOutput()
	require.Error(p.t, err)
	require.Contains(p.t, string(out), "no pg_hba.conf entry")
}

// end sends a signal to the command, and waits until the copy is deleted.
func (p openedPast) end(signal syscall.Signal) {
	p.t.Helper()
	require.NoError(p.t, p.command.Process.Signal(signal))
	require.Equal(p.t, signal == syscall.SIGINT, p.command.Wait() == nil, "the exit code")
	require.Eventually(p.t, func() bool {
		_, err := os.Stat(filepath.Dir(filepath.Dir(p.Host)))
		return os.IsNotExist(err)
	}, time.Minute, 50*time.Millisecond, "the copy was not deleted")
}

func findPostgresProgram(t *testing.T, name string) string {
	t.Helper()
	tools, err := host.FindTools(pgtest.Bin())
	require.NoError(t, err)
	return tools.Path(name)
}

// TestTenantGetsItsRowsBack follows the guide, for an ordinary and for a distributed table.
func TestTenantGetsItsRowsBack(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	c := startGroupsWithBackups(t, []string{"a1"}, []string{"b1"})
	coordinator := c.WaitPrimary(0)
	waitMetadataInSync(c, coordinator)
	coordinator.Exec("app", "CREATE ROLE tenant LOGIN")
	for _, isDistributed := range []bool{false, true} {
		coordinator.Exec("app", "DROP TABLE IF EXISTS orders",
			"CREATE TABLE orders (tenant int, id int, state text, PRIMARY KEY (tenant, id))")
		section := "Find the table's file"
		if isDistributed {
			coordinator.Exec("app", "SELECT create_distributed_table('orders', 'tenant', shard_count => 4)")
			section = "Find the shard's file"
		}
		coordinator.Exec("app", "INSERT INTO orders SELECT 40 + n % 5, n, 'earlier' FROM generate_series(1, 1090) n",
			"INSERT INTO orders VALUES (42, 0, 'last')", "DELETE FROM orders WHERE tenant = 42",
			"UPDATE orders SET state = 'today'", "INSERT INTO orders VALUES (42, 2, 'today')")
		var group, file int
		found := manual(t, section).run(coordinator)
		if !isDistributed {
			found = "0|" + found
		}
		_, err := fmt.Sscanf(found, "%d|%d", &group, &file)
		require.NoError(t, err, found)

		past := openPast(t, coordinator, findTimeBeforeDelete(t, c, group, file))
		require.True(t, past.GroupsMayDiffer)
		require.Equal(t, "1091\n", past.query("SELECT count(*) FROM orders WHERE state <> 'today'"))
		past.wantIsolated()
		manual(t, "Load the rows").run(coordinator,
			"psql -h /var/lib/matriarch/matriarch-past/0/run", findPostgresProgram(t, "psql")+" -h "+past.Host)
		past.end(syscall.SIGINT)
		waitQueryResult(c, coordinator, "app", "SELECT count(*) FROM orders WHERE tenant = 42", 219)
		waitQueryResult(c, coordinator, "app", "SELECT count(*) FROM orders WHERE state = 'today'", 873)
	}
}

// TestOpenNamesMissingSegment opens the past beyond a gap in the archive.
func TestOpenNamesMissingSegment(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	c := startGroupsWithBackups(t, []string{"a1"})
	p := c.WaitPrimary(0)
	waitNoBackupDue(c)
	writeSegments(p, 1)
	p.Exec("app", "CREATE TABLE lost ()")
	lost := query[string](t, p, "SELECT pg_walfile_name(pg_current_wal_lsn())")
	writeSegments(p, 2)
	archiveNow(c, p)
	files, _ := filepath.Glob(filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), "archive", c.State().RepositoryName(0),
		"*", "*", lost+"-*"))
	require.Len(t, files, 1)
	require.NoError(t, os.Remove(files[0]))
	r := p.CLI("backup", "open", "--to", "latest")
	require.Equal(t, 1, r.Code, r.Err)
	require.Contains(t, strings.Join(strings.Fields(r.Err), " "), "WAL segment "+lost+" is missing")
}

func findTimeBeforeDelete(t *testing.T, c *cluster.Cluster, group, file int) time.Time {
	t.Helper()
	primary := c.WaitPrimary(group)
	archiveNow(c, primary)
	out := manual(t, "Find the time of the DELETE").run(primary,
		"matriarch-67bcb861-0", c.State().RepositoryName(fsm.GroupID(group)),
		"16500", fmt.Sprint(file), "/var/tmp/wal", makeScratchDir(t)+"/wal", "/var/lib/matriarch/pgdata",
		primary.DataDir(), "/usr/lib/postgresql/15/bin/pg_waldump", findPostgresProgram(t, "pg_waldump"))
	line := regexp.MustCompile(`(?m)^(.*) is just before a DELETE of 219 rows$`).FindStringSubmatch(out)
	require.NotNil(t, line, out)
	at, err := time.Parse("2006-01-02 15:04:05.999999-07", line[1])
	require.NoError(t, err)
	return at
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
