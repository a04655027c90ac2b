package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/poll"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

func TestDriversKeepSessions(t *testing.T) {
	full.Only(t)
	t.Parallel()
	checkDriversKeepSessions(startMovingCluster(cluster.New(t), "n2", "n3"))
}

func TestDriversKeepSessionsWithCitus(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coordinator := startMovingCluster(c, "n2").WaitPrimary(0)
	worker := c.Join(1, "w1")[0]
	c.WaitHealthy()
	waitMetadataInSync(c, coordinator)
	if !query[bool](t, worker, "SELECT to_regrole('shop') IS NOT NULL") { // The stand-in propagates no roles.
		worker.Exec("app", createShopRole)
	}
	for _, n := range []*cluster.Node{coordinator, worker} {
		// The Raft leader may already have copied the coordinator's row to the worker.
		n.Exec("app", "INSERT INTO pg_dist_authinfo VALUES (0, 'shop', 'password="+proxyPassword+"') "+
			"ON CONFLICT DO NOTHING")
		// The stand-in does not keep the grants of a table that it distributes.
		n.Exec("postgres", "GRANT pg_read_all_data, pg_write_all_data TO shop")
	}
	coordinator.Exec("app", "SELECT create_distributed_table('writes', 'id', shard_count => 4)")
	checkCertificateRolesRefused(t, c)
	checkDriversKeepSessions(c)
}

func checkDriversKeepSessions(c *cluster.Cluster) {
	all := drivers{
		startPgx(c.T, c.Nodes[0], "pgx"),
		startDriver(c.T, "psycopg", "/usr/bin/python3", "writer.py", buildProxyURL(c.Nodes[1], "shop")),
		// JDBC has channel binding from version 42.7, and older versions ignore the option.
		startDriver(c.T, "jdbc", "java", "-cp", "/usr/share/java/postgresql.jar", "Writer.java",
			"jdbc:"+strings.Replace(buildProxyURL(c.Nodes[2], "shop"), "channel_binding", "channelBinding", 1)),
	}
	for i, run := range []struct{ mode, script string }{
		{"simple", "insert.sql"}, {"extended", "insert.sql"}, {"prepared", "insert.sql"}, {"prepared", "pipeline.sql"},
	} {
		name := run.mode + "-" + run.script
		all = append(all, startDriver(c.T, name, filepath.Join(pgtest.Bin(), "pgbench"), "-n", "-T", "3600",
			"-M", run.mode, "-f", run.script, buildProxyURL(c.Nodes[i%3], "shop")+"&application_name="+name))
	}
	all.waitWrites(c)
	for range 10 {
		switchOver(c, c.Nodes[0], "--yes")
		all.waitWrites(c)
		restartCoordinator(c)
		all.waitWrites(c)
	}
	all.stopAndCheck(c)
}

// driver is a client that inserts its name into the table writes. It never reconnects, and ends at its first error.
type driver struct {
	name  string
	stop  func()
	ended chan struct{}
	// These fields are valid after the end.
	acknowledged int
	err          error
}

func startDriver(t *testing.T, name, program string, args ...string) *driver {
	cmd := exec.CommandContext(t.Context(), program, args...)
	var out strings.Builder
	cmd.Dir, cmd.Stdout, cmd.Stderr = "testdata/drivers", &out, &out
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatalf("%v: `deploy/deps.sh full` installs the drivers", err)
	}
	d := &driver{name: name, ended: make(chan struct{}), stop: func() { _, _ = fmt.Fprintln(stdin) }}
	if filepath.Base(program) == "pgbench" {
		d.stop = func() { _ = cmd.Process.Signal(syscall.SIGALRM) } // This signal ends the time given with -T.
	}
	go func() {
		defer close(d.ended)
		err := cmd.Wait()
		if _, count, _ := strings.Cut(out.String(), "processed: "); err == nil {
			_, err = fmt.Sscan(count, &d.acknowledged)
		}
		if err != nil {
			d.err = fmt.Errorf("%w\n%s", err, &out)
		}
	}()
	return d
}

// startPgx starts a driver that alternates between a batch and COPY.
func startPgx(t *testing.T, via *cluster.Node, name string) *driver {
	ctx := t.Context()
	conn, err := pgx.Connect(ctx, buildProxyURL(via, "shop"))
	require.NoError(t, err)
	var isStopped atomic.Bool
	d := &driver{name: name, ended: make(chan struct{}), stop: func() { isStopped.Store(true) }}
	go func() {
		defer close(d.ended)
		defer conn.Close(ctx)
		for ; d.err == nil && !isStopped.Load() && poll.Sleep(ctx, 100*time.Millisecond); d.acknowledged += 3 {
			var batch pgx.Batch
			for i := range 2 {
				batch.Queue("INSERT INTO writes VALUES ($1, $2)", d.acknowledged+i, name)
			}
			d.err = conn.SendBatch(ctx, &batch).Close()
			if d.err == nil {
				_, d.err = conn.CopyFrom(ctx, pgx.Identifier{"writes"}, []string{"id", "client"},
					pgx.CopyFromRows([][]any{{d.acknowledged, name}}))
			}
		}
	}()
	return d
}

func (d *driver) countRows(t *testing.T, n *cluster.Node) int {
	return query[int](t, n, "SELECT count(*) FROM writes WHERE client = '"+d.name+"'")
}

type drivers []*driver

// waitWrites waits until the cluster is healthy, and each driver has written again.
func (all drivers) waitWrites(c *cluster.Cluster) {
	c.T.Helper()
	c.WaitHealthy()
	p, before := c.WaitPrimary(0), map[*driver]int{}
	for _, d := range all {
		before[d] = d.countRows(c.T, p)
	}
	for _, d := range all {
		c.Eventually(d.name+" writes", func() error {
			select {
			case <-d.ended:
				c.T.Fatalf("%s has ended: %v", d.name, d.err)
			default:
			}
			if d.countRows(c.T, p) == before[d] {
				return errNotYet
			}
			return nil
		})
	}
}

func (all drivers) stopAndCheck(c *cluster.Cluster) {
	c.T.Helper()
	for _, d := range all {
		d.stop()
		<-d.ended
		if rows := d.countRows(c.T, c.WaitPrimary(0)); d.err != nil || rows != d.acknowledged {
			c.T.Errorf("%s has %d rows for %d acknowledgements: %v", d.name, rows, d.acknowledged, d.err)
		}
		c.T.Logf("%s wrote %d rows", d.name, d.acknowledged)
	}
}
