package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/local/statedir"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// idleWindow covers every check that a node repeats more often than once a minute.
const idleWindow = 21 * time.Second

// maxSessionsInWindow limits the logins to a primary without Citus while its databases take their turns after a change:
// those of the client probe, of the health check, of the test itself, and of rarer checks.
const maxSessionsInWindow int64 = 4 + 3 + 1 + 2

// footprint is what a server has accumulated so far.
type footprint struct {
	WAL, TransactionIDs, Sessions int64
	Log                           string
}

func readFootprint(t *testing.T, n *cluster.Node) footprint {
	t.Helper()
	f, err := cluster.Query[footprint](n, "postgres", `/* footprint */ SELECT json_build_object(`+
		`'WAL', pg_current_wal_insert_lsn() - '0/0', 'TransactionIDs', txid_snapshot_xmax(txid_current_snapshot()), `+
		`'Sessions', sum(sessions)) FROM pg_stat_database`)
	require.NoError(t, err)
	log, err := os.ReadFile(filepath.Join(n.Dir, "postgresql.log"))
	require.NoError(t, err)
	f.Log = string(log)
	return f
}

// measureIdleSessions waits until the primaries have written no WAL and logged no statement for a whole idleWindow. It
// returns the number of sessions that they have accepted in that window.
func measureIdleSessions(c *cluster.Cluster, primaries ...*cluster.Node) (sessions int64) {
	c.T.Helper()
	const maxWindows = 20 // PostgreSQL itself writes for a while, for example to analyze and prune new catalogs.
	var changes []string
	for range maxWindows {
		var before []footprint
		for _, p := range primaries {
			before = append(before, readFootprint(c.T, p))
		}
		time.Sleep(idleWindow)
		sessions, changes = 0, nil
		for i, p := range primaries {
			now := readFootprint(c.T, p)
			sessions += now.Sessions - before[i].Sessions
			if wal, ids := now.WAL-before[i].WAL, now.TransactionIDs-before[i].TransactionIDs; wal != 0 || ids != 0 {
				changes = append(changes, fmt.Sprintf("%s: %d bytes of WAL, %d transaction IDs", p.Name, wal, ids))
			}
			for line := range strings.Lines(now.Log[len(before[i].Log):]) {
				isStatement := strings.Contains(line, "statement: ") || strings.Contains(line, "execute ")
				// Citus looks for deadlocks as the owner of its extension, with or without Matriarch.
				isStatement = isStatement && !strings.Contains(line, "SELECT waiting_pid")
				if isStatement && !strings.Contains(line, "footprint") {
					changes = append(changes, p.Name+": "+line)
				}
			}
		}
		if len(changes) == 0 {
			return sessions
		}
	}
	c.T.Fatalf("the cluster does not settle:\n%s", strings.Join(changes, "\n"))
	return 0
}

// listDatabases makes the cluster manage this many databases.
func listDatabases(c *cluster.Cluster, count int) {
	c.T.Helper()
	names := []string{cluster.Database}
	for i := 1; i < count; i++ {
		names = append(names, fmt.Sprint("tenant", i))
	}
	mustRun(c.T, c.Nodes[0], "config", "set", "databases="+strings.Join(names, ","), "--yes")
}

// TestIdleClusterWritesNothing also checks that the periodic reads are not logged, while a repair is.
func TestIdleClusterWritesNothing(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	n1 := c.Bootstrap("n1", "--no-citus")
	c.Join(0, "n2")
	c.WaitHealthy()
	mustRun(t, n1, "config", "set", "-p", "log_statement=all", "-p", "archive_timeout=2s", "--yes")
	measureIdleSessions(c, n1)
	if !full.Enabled() {
		return
	}
	listDatabases(c, 30)
	require.LessOrEqual(t, measureIdleSessions(c, n1), maxSessionsInWindow)

	n1.Exec("postgres", "ALTER ROLE matriarch_probe CONNECTION LIMIT 7")
	c.Eventually("the repair is logged", func() error {
		if !strings.Contains(readFootprint(t, n1).Log, `ALTER ROLE "matriarch_probe" LOGIN`) {
			return os.ErrNotExist
		}
		return nil
	})
}

func TestIdleCitusClusterWritesNothing(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c1 := c.Bootstrap("c1")
	w1 := c.Join(1, "w1")[0]
	c.WaitHealthy()
	waitMetadataInSync(c, c1)
	mustRun(t, c1, "config", "set", "-p", "max_worker_processes=100", "--yes")
	if pgtest.Tools(t).Version.Major() >= 16 { // Earlier versions log the client probe's queries of Citus.
		mustRun(t, c1, "config", "set", "-p", "log_statement=all", "--yes")
	}
	for _, group := range []string{"0", "1"} {
		mustRun(t, c1, "restart", "--group", group, "--yes")
	}
	c1.Exec(cluster.Database, "CREATE TABLE facts (id int)", "SELECT create_distributed_table('facts', 'id')",
		"INSERT INTO facts SELECT generate_series(1, 100)")
	measureIdleSessions(c, c1, w1)
	listDatabases(c, 30)
	waitMetadataInSync(c, c1)
	const throughCitus = 4 + 2 // The coordinator's probes reach the worker, and Citus' versions are read.
	require.LessOrEqual(t, measureIdleSessions(c, c1, w1), 2*maxSessionsInWindow+throughCitus)
}

// TestIdleCitusClusterNeedsNoRestorePoint checks that a restore to the present has every commit, although no further
// restore point was created for a while, and a group is down.
func TestIdleCitusClusterNeedsNoRestorePoint(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	c := startGroupsWithBackups(t, []string{"w1"})
	coordinator, worker := c.WaitPrimary(0), c.WaitPrimary(1)
	mustRun(t, coordinator, "config", "set", "-p", "archive_timeout=2s", "-p", "autovacuum_naptime=2s", "--yes")
	measureIdleSessions(c, coordinator, worker)
	worker.Exec("postgres", "CREATE TABLE last_commit AS SELECT 42")
	measureIdleSessions(c, coordinator, worker)
	for _, problem := range view.NewCluster(c.Status()).Problems {
		require.EqualValues(t, "too-few-standbys", problem.Code, problem.Text)
	}

	worker.PowerOff()
	c.WaitState("the worker has no primary", func(st view.Status) error {
		if st.State.Groups[1].IsOpen() {
			return os.ErrExist
		}
		return nil
	})
	require.NoError(t, os.Truncate(filepath.Join(worker.DataDir(), "global", "pg_control"), 0))
	worker.Start()
	c.Eventually("the status names the damage", func() error {
		if r := coordinator.CLI("status"); !strings.Contains(r.Out, "is damaged") {
			return errors.New(r.Out)
		}
		return nil
	})
	mustRun(t, coordinator, "restore", "--to", "latest", "--yes")
	answer, err := cluster.Query[int](c.WaitPrimary(1), "postgres", "TABLE last_commit")
	require.NoError(t, err)
	require.Equal(t, 42, answer)
}

// idleWork counts what a cluster has done so far.
type idleWork struct{ logins, entries, connections, wakeups int64 }

// readCounter returns the number that follows a label in a file of /proc, or 0 if the file has vanished.
func readCounter(path, label string) (count int64) {
	content, _ := os.ReadFile(path)
	_, rest, _ := strings.Cut(string(content), label)
	_, _ = fmt.Sscan(rest, &count)
	return count
}

// countWakeups waits for a minute, and returns how often Matriarch's threads have gone to sleep meanwhile. It looks
// every second, because a thread's counter vanishes with the thread.
func countWakeups(c *cluster.Cluster) (total int64) {
	var processes []int
	for _, n := range c.Nodes {
		processes = append(processes, n.PID(cluster.Agent), n.PID(cluster.Sentinel), n.PID(cluster.Proxy))
	}
	counts := map[string]int64{}
	countNew := func() (sum int64) {
		for _, pid := range processes {
			threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
			for _, path := range threads {
				count := readCounter(path, "\nvoluntary_ctxt_switches:")
				sum += max(count-counts[path], 0)
				counts[path] = count
			}
		}
		return sum
	}
	countNew()
	for range 60 {
		time.Sleep(time.Second)
		total += countNew()
	}
	return total
}

// countIdleWork uses the open sessions, and so causes none of the work that it counts.
func countIdleWork(c *cluster.Cluster, sessions []*pgx.Conn) (work idleWork) {
	c.T.Helper()
	for _, session := range sessions {
		var logins int64
		query := session.QueryRow(c.T.Context(), "SELECT sum(sessions)::int8 FROM pg_stat_database")
		require.NoError(c.T, query.Scan(&logins))
		work.logins += logins
	}
	watermark, err := os.ReadFile(statedir.Dir(c.Nodes[0].Dir).WatermarkFile())
	require.NoError(c.T, err)
	work.entries = int64(binary.BigEndian.Uint64(watermark[8:]))
	work.connections = readCounter("/proc/net/snmp", "\nTcp: 1 200 120000 -1 ") // ActiveOpens follows four constants.
	require.Positive(c.T, work.connections)
	return work
}

// TestIdleMinute limits the work of three idle nodes. It has its own network, whose connections it counts.
func TestIdleMinute(t *testing.T) {
	full.Only(t)
	t.Parallel()
	if !cluster.InNamespaces(t) {
		return
	}
	c := cluster.New(t)
	var sessions []*pgx.Conn
	for _, n := range addThreeNodes(c, "--no-citus") {
		session, err := n.Connect(t.Context(), "postgres")
		require.NoError(t, err)
		sessions = append(sessions, session)
	}
	// Each node's health check logs in once, and the client probe once or twice.
	limit := idleWork{logins: 5, entries: 0, connections: 5, wakeups: 3 * 150 * 60}
	const maxMinutes = 8 // At first, PostgreSQL analyzes its new catalogs, and the Raft leader moves.
	var minutes []idleWork
	for range maxMinutes {
		before := countIdleWork(c, sessions)
		wakeups := countWakeups(c)
		now := countIdleWork(c, sessions)
		work := idleWork{
			now.logins - before.logins, now.entries - before.entries, now.connections - before.connections, wakeups,
		}
		t.Logf("%+v", work)
		if work.logins <= limit.logins && work.entries <= limit.entries && work.connections <= limit.connections &&
			work.wakeups <= limit.wakeups {
			return
		}
		minutes = append(minutes, work)
	}
	t.Fatalf("no minute stayed within %+v: %+v", limit, minutes)
}
