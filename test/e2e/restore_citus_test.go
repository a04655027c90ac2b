package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/datadir"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// startCitusWithBackups starts two groups of two nodes that use pgBackRest for the WAL archive and backups.
func startCitusWithBackups(t *testing.T) *cluster.Cluster {
	t.Helper()
	return startGroupsWithBackups(t, []string{"w1", "w2"})
}

// startGroupsWithBackups starts a coordinator group of two nodes and the given worker groups, and waits until each has
// a backup.
func startGroupsWithBackups(t *testing.T, workers ...[]string) *cluster.Cluster {
	t.Helper()
	needsPgBackRest(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c.Bootstrap("n1")
	c.Join(0, "n2")
	for i, names := range workers {
		c.Join(i+1, names...)
	}
	c.WaitHealthy()
	mustRun(t, c.Nodes[0], "config", "set", "backup=pgbackrest", "restore_point_every=3s")
	c.WaitState("all groups have a backup", func(st view.Status) error {
		for id, g := range st.State.Groups {
			if len(g.Backups.Catalog) == 0 {
				return fmt.Errorf("group %d: none yet: %+v", id, g.Backups)
			}
		}
		return nil
	})
	return c
}

// waitRestorePoint waits for a restore point of all groups that includes every commit up to the given time.
func waitRestorePoint(c *cluster.Cluster, after time.Time) (at time.Time) {
	c.T.Helper()
	c.WaitState("a restore point of all groups", func(st view.Status) error {
		p, _ := st.State.PointBefore(time.Now())
		at = p.At
		if !p.From.After(after) {
			if coordinator, ok := st.State.Primary(0); ok { // An idle cluster creates no restore point.
				_, _ = cluster.Query[string](c.Named(coordinator.Name), "postgres", "SELECT txid_current()::text")
			}
			return fmt.Errorf("none after %s: %s %+v", after, st.RestorePointError, st.State.ScheduledPoints)
		}
		return nil
	})
	return at
}

// createRestorePoint creates a named restore point. It retries, because the command times out on a busy machine.
func createRestorePoint(c *cluster.Cluster, name string) {
	c.T.Helper()
	c.Eventually("restore point "+name, func() error {
		if r := c.Nodes[0].CLI("backup", "point", name); r.Code != 0 && !strings.Contains(r.Err, "already exists") {
			return errors.New(r.Err)
		}
		return nil
	})
}

// TestRestoreAllGroups checks that the groups of a Citus cluster are restored to one restore point, that no group can
// be restored alone, and that the first query afterwards reaches the current primaries.
func TestRestoreAllGroups(t *testing.T) {
	c := startCitusWithBackups(t)
	c.WaitPrimary(0).Exec(cluster.Database, "CREATE TABLE kept (n int)", "SELECT create_distributed_table('kept', 'n')",
		"INSERT INTO kept SELECT generate_series(1, 100)")
	at := waitRestorePoint(c, time.Now())
	// This time selects the last restore point before it.
	later := time.Now().Format(time.RFC3339Nano)
	c.WaitPrimary(0).Exec(cluster.Database, "DELETE FROM kept")
	failOver(c, 1)
	if r := c.Nodes[0].CLI("restore", "--group", "1", "--to", at.Format(time.RFC3339), "--yes"); r.Code == 0 {
		t.Errorf("one group was restored alone: %s", r.Out)
	}
	mustRun(t, c.Nodes[0], "restore", "--to", later, "--yes")
	wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM kept", 100)
	c.WaitHealthy()
	c.WaitPrimary(0).Exec(cluster.Database, "INSERT INTO kept SELECT generate_series(1, 100)")
}

// TestRestoreInterrupted kills an agent or a host at each step of a restore. Afterwards, either all groups have the
// old data, or all groups have the restored data.
func TestRestoreInterrupted(t *testing.T) {
	full.Only(t)
	c := startCitusWithBackups(t)
	execOnAll := func(sql string) {
		for g := range 2 {
			c.WaitPrimary(g).Exec("postgres", sql)
		}
	}
	execOnAll("CREATE TABLE age AS SELECT 'past' AS era")
	createRestorePoint(c, "past")
	pgBackRest, err := exec.LookPath("pgbackrest")
	failOn(t, err)
	c.OverrideProgram("pgbackrest", fmt.Sprintf(holdingPgBackRest, pgBackRest))
	for _, step := range []restoreStep{stepCopying, stepFinal, stepInPlace} {
		for _, victim := range []string{"agent", "leader", "host"} {
			c.Run(victim+" dies, "+string(step), func(*testing.T) {
				execOnAll("UPDATE age SET era = 'present'")
				dropSetAside(c)
				n := c.WaitPrimary(1)
				var command sync.WaitGroup
				resume := holdRestore(c, step, func() {
					command.Go(func() { c.Nodes[0].CLI("restore", "--to", "past", "--yes") })
				})
				if victim == "leader" {
					n = c.Leader()
				}
				if victim == "host" {
					n.PowerOff()
				} else {
					n.Kill9(cluster.Agent)
				}
				resume()
				if victim == "host" && step == stepCopying {
					// The command ends without waiting for that host.
					command.Wait()
				}
				n.Start()
				command.Wait()
				c.WaitHealthy()
				waitSameRestoreOutcome(c, step != stepCopying)
			})
		}
	}
}

// restoreStep is a step of a restore at which TestRestoreInterrupted kills a process.
type restoreStep string

const (
	stepCopying restoreStep = "copying"
	stepFinal   restoreStep = "final"
	stepInPlace restoreStep = "in place"
)

// holdRestore calls start, which begins a restore, and returns when group 1 has reached the step. The restore stays
// at stepCopying and stepFinal until resume is called.
func holdRestore(c *cluster.Cluster, step restoreStep, start func()) (resume func()) {
	c.T.Helper()
	coordinator, worker, began := c.WaitPrimary(0), c.WaitPrimary(1), time.Now()
	control := filepath.Join(worker.DataDir()+datadir.RestoreSuffix, "global", "pg_control")
	waitUntil := func(what string, isReached func(fsm.Group) bool) {
		c.WaitState(what, func(st view.Status) error {
			if !isReached(st.State.Groups[1]) {
				return errNotYet
			}
			return nil
		})
	}
	switch step {
	case stepCopying:
		resume = holdCopy(c, worker)
		start()
		waitUntil("the restore has begun", func(g fsm.Group) bool { return g.Restore != nil })
		c.Eventually("the worker is copying", func() error {
			_, err := os.Stat(control)
			return err
		})
		return resume
	case stepFinal:
		resumeCoordinator := holdCopy(c, coordinator)
		start()
		c.Eventually("the worker knows that its copy is ready", func() error {
			st, err := worker.Status()
			if err == nil && !cmp.Or(st.State.Groups[1].Restore, &fsm.Restore{}).Ready {
				err = errNotYet
			}
			return err
		})
		// The agent cannot install a copy whose control file is missing, and keeps trying.
		failOn(c.T, os.Rename(control, control+".hidden"))
		resumeCoordinator()
		waitUntil("the restore is final", func(g fsm.Group) bool { return g.Restore != nil && g.Restore.Final })
		return func() { failOn(c.T, os.Rename(control+".hidden", control)) }
	default:
		start()
		waitUntil("the worker's copy is in place", func(g fsm.Group) bool {
			return g.LastRestore != nil && g.LastRestore.At.After(began) && g.LastRestore.Succeeded()
		})
		return func() {}
	}
}

// holdingPgBackRest runs the pgBackRest at the path %[1]s. After a restore into DIR, it waits while DIR.hold exists.
const holdingPgBackRest = `case "$*" in *" restore") ;; *) exec %[1]s "$@" ;; esac
%[1]s "$@" || exit
for arg; do
  case $arg in --pg1-path=*) while [ -e "${arg#*=}.hold" ]; do sleep 0.1; done ;; esac
done
`

// holdCopy keeps the node's copy from being finished until resume is called. It requires holdingPgBackRest.
func holdCopy(c *cluster.Cluster, n *cluster.Node) (resume func()) {
	c.T.Helper()
	hold := n.DataDir() + datadir.RestoreSuffix + ".hold"
	failOn(c.T, os.WriteFile(hold, nil, 0o600))
	return func() { failOn(c.T, os.Remove(hold)) }
}

func waitSameRestoreOutcome(c *cluster.Cluster, final bool) {
	c.T.Helper()
	want, failed := "past", c.GroupState(0).LastRestore.Reason.String()
	if failed != "" && !final {
		want = "present"
	}
	c.T.Logf("expecting the data of the %s; failure of the restore: %q", want, failed)
	for _, n := range c.Nodes {
		c.Eventually(n.Name+" has the data of the "+want, func() error {
			got, err := cluster.Query[string](n, "postgres", "TABLE age")
			if err == nil && got != want {
				err = errors.New(got)
			}
			return err
		})
	}
}

const bankAccounts, bankBalance = 200, 100

func createBankTables(c *cluster.Cluster) {
	c.WaitPrimary(0).Exec(cluster.Database,
		"CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)",
		"SELECT create_distributed_table('accounts', 'id', shard_count => 8)",
		fmt.Sprintf("INSERT INTO accounts SELECT n, %d FROM generate_series(1, %d) n", bankBalance, bankAccounts),
		"CREATE TABLE rates AS SELECT 0 AS n", "SELECT create_reference_table('rates')")
}

// transfer moves money between two random accounts, which are usually in different groups.
func transfer(ctx context.Context, conn *pgx.Conn) error {
	from, to, sum := 1+rand.IntN(bankAccounts), 1+rand.IntN(bankAccounts), 1+rand.IntN(10)
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "UPDATE accounts SET balance = balance - $2 WHERE id = $1", min(from, to), sum)
		if err == nil {
			_, err = tx.Exec(ctx, "UPDATE accounts SET balance = balance + $2 WHERE id = $1", max(from, to), sum)
		}
		return err
	})
}

// runTransfers runs transfers on one node whenever that node accepts writes.
func runTransfers(ctx context.Context, n *cluster.Node, done *atomic.Int64) {
	retry := time.NewTicker(500 * time.Millisecond)
	defer retry.Stop()
	for ; ctx.Err() == nil; <-retry.C {
		conn, err := n.Connect(ctx, cluster.Database)
		if err != nil {
			continue
		}
		for transfer(ctx, conn) == nil {
			if done.Add(1)%20 == 0 {
				_, _ = conn.Exec(ctx, "UPDATE rates SET n = n + 1")
			}
		}
		_ = conn.Close(context.WithoutCancel(ctx))
	}
}

// TestRestorePointsAreConsistent moves money between shards, through the coordinator and the workers, while each group
// fails over. The cluster is then restored to four random restore points, and the first query must find the correct
// total each time.
func TestRestorePointsAreConsistent(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	c := startGroupsWithBackups(t, []string{"w1", "w2"}, []string{"x1", "x2"})
	createBankTables(c)
	mustRun(t, c.Nodes[0], "config", "set", "restore_point_every=1s")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var clients sync.WaitGroup
	var done atomic.Int64
	for _, n := range c.Nodes {
		clients.Go(func() { runTransfers(ctx, n, &done) })
	}
	first := waitRestorePoint(c, time.Now())
	for _, g := range []int{1, 0, 2} {
		failOver(c, g)
		for range 3 {
			waitRestorePoint(c, time.Now())
		}
	}
	var points []time.Time
	s := c.State()
	for p, ok := s.PointBefore(time.Now()); ok && !p.At.Before(first); p, ok = s.PointBefore(p.At.Add(-1)) {
		points = append(points, p.At)
	}
	stop()
	clients.Wait()
	t.Logf("%d transfers, %d restore points", done.Load(), len(points))
	// The points are restored from newest to oldest, so each one precedes the previous restore.
	for _, i := range slices.Sorted(slices.Values(rand.Perm(len(points))[:4])) {
		dropSetAside(c)
		mustRun(t, c.Nodes[0], "restore", "--to", points[i].Format(time.RFC3339), "--yes")
		rate, err := cluster.Query[int](c.WaitPrimary(0), cluster.Database, "TABLE rates")
		require.NoError(t, err)
		for g := range 3 {
			p := c.WaitPrimary(g)
			wantNumber(t, p, "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)
			// Each node reads its own replica of the reference table.
			wantNumber(t, p, "TABLE rates", rate)
		}
		t.Logf("%s: the reference table is at %d", points[i].Format(time.TimeOnly), rate)
		c.WaitHealthy()
	}
}

// TestRestoreDuringMove restores to a point at which a shard move was in progress. Afterwards, the move must be
// cancelled and cleaned up, and a new move must succeed.
func TestRestoreDuringMove(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	c := startGroupsWithBackups(t, []string{"w1"}, []string{"x1"})
	createBankTables(c)
	p := c.WaitPrimary(0)
	reader, err := p.Connect(t.Context(), cluster.Database)
	require.NoError(t, err)
	defer reader.Close(t.Context())
	// A move waits for writers before its last step.
	const lockShards = `BEGIN; SELECT lock_shard_metadata(5, array_agg(shardid))
		FROM pg_dist_shard WHERE logicalrelid = 'accounts'::regclass`
	_, err = reader.Exec(t.Context(), lockShards)
	require.NoError(t, err)
	const start = "SELECT citus_rebalance_start(drain_only => true)"
	const markForDrain = `SELECT citus_set_node_property(nodename, nodeport, 'shouldhaveshards', false)
		FROM pg_dist_node WHERE groupid = 1`
	p.Exec(cluster.Database, markForDrain, start)
	waitNumber(c, c.WaitPrimary(2), "SELECT count(*) FROM pg_subscription", 1)
	createRestorePoint(c, "moving")
	mustRun(t, p, "restore", "--to", "moving", "--yes")
	p = c.WaitPrimary(0)
	wantNumber(t, p, "SELECT count(*) FROM pg_dist_background_job WHERE state <> 'cancelled'", 0)
	wantNumber(t, c.WaitPrimary(2), "SELECT count(*) FROM pg_subscription WHERE subenabled", 0)
	wantNumber(t, p, "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)
	waitNumber(c, p, "SELECT count(*) FROM pg_dist_cleanup", 0)
	c.WaitHealthy()
	p.Exec(cluster.Database, start)
	waitNumber(c, p, "SELECT count(*) FROM pg_dist_background_job WHERE state = 'finished'", 1)
	wantNumber(t, p, "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)
}

// startBlockedShardMove starts to drain a group of the bank's tables. An open transaction keeps the first shard move
// from creating its replication slot. The returned function cancels the job.
func startBlockedShardMove(c *cluster.Cluster, group int) (cancel func()) {
	coordinator, source, ctx := c.WaitPrimary(0), c.WaitPrimary(group), c.T.Context()
	blocker, err := source.Connect(ctx, cluster.Database)
	if err == nil {
		c.T.Cleanup(func() { _ = blocker.Close(ctx) })
		_, err = blocker.Exec(ctx, "BEGIN; SELECT pg_current_xact_id()")
	}
	require.NoError(c.T, err)
	runCommand(c, coordinator, "citus", "drain", fmt.Sprint(group), "--yes", "--mode", "force_logical")
	const slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'"
	waitNumber(c, source, slots, 1)
	return func() {
		coordinator.Exec(cluster.Database, "SELECT citus_rebalance_stop()")
		_ = blocker.Close(ctx)
		waitNumber(c, source, slots, 0)
	}
}
