package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/view"
	"matriarch/pgmanager/pgtest"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/turn"
)

// withBackups has two groups of two nodes whose log and backups pgBackRest keeps.
func withBackups(t *testing.T) *cluster.Cluster {
	t.Helper()
	needsPgBackRest(t)
	turn.Long(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c.Bootstrap("n1")
	c.Join(0, "n2")
	c.Join(1, "w1", "w2")
	c.WaitHealthy()
	if r := c.Nodes[0].CLI("config", "set", "backup=pgbackrest"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	c.WaitState("both groups have a backup", func(st view.Status) error {
		for id, g := range st.State.Groups {
			if len(g.Backups.Kept) == 0 {
				return fmt.Errorf("group %d: none yet: %+v", id, g.Backups)
			}
		}
		return nil
	})
	return c
}

// waitPoint waits for a restore point of all groups after a time.
func waitPoint(c *cluster.Cluster, after time.Time) (at time.Time) {
	c.T.Helper()
	c.WaitState("a restore point of all groups", func(st view.Status) error {
		if all := st.State.Points; len(all) > 0 && all[len(all)-1].To.After(after) {
			at = all[len(all)-1].To
			return nil
		}
		return fmt.Errorf("none after %s: %+v", after, st.State.Points)
	})
	return at
}

// TestRestoreTogether: the groups of a Citus cluster go back to one restore point, and none of them alone.
func TestRestoreTogether(t *testing.T) {
	c := withBackups(t)
	primaries := func() []*cluster.Node { return []*cluster.Node{c.WaitPrimary(0), c.WaitPrimary(1)} }
	for _, p := range primaries() {
		p.Exec("postgres", "CREATE TABLE kept AS SELECT 1 AS n")
	}
	at := waitPoint(c, time.Now())
	later := time.Now() // which stands for the last point before it
	for _, p := range primaries() {
		p.Exec("postgres", "DROP TABLE kept")
	}
	if r := c.Nodes[0].CLI("restore", "--group", "1", "--to", at.Format(time.RFC3339), "--yes"); r.Code == 0 {
		t.Errorf("one group went back alone: %s", r.Out)
	}
	if r := c.Nodes[0].CLI("restore", "--to", later.Format(time.RFC3339), "--yes"); r.Code != 0 {
		t.Fatalf("restore: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	c.WaitHealthy()
	for _, p := range primaries() {
		if n, err := cluster.Query[int](p, "postgres", "SELECT n FROM kept"); err != nil || n != 1 {
			t.Errorf("%s: %d, %v", p.Name, n, err)
		}
	}
}

// TestTransfers: money goes from shard to shard through the coordinator and through the workers, and none is made or lost by going back.
func TestTransfers(t *testing.T) {
	needsRealCitus(t)
	c := withBackups(t)
	const accounts, each = 200, 100
	coordinator := c.WaitPrimary(0)
	coordinator.Exec(cluster.Database, "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)", "SELECT create_distributed_table('accounts', 'id', shard_count => 16)",
		fmt.Sprintf("INSERT INTO accounts SELECT n, %d FROM generate_series(1, %d) n", each, accounts))
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	var done atomic.Int64
	for _, n := range []*cluster.Node{coordinator, coordinator, c.WaitPrimary(1)} {
		clients.Go(func() {
			conn, err := n.Connect(ctx, cluster.Database)
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close(context.WithoutCancel(ctx))
			for ctx.Err() == nil {
				from, to, sum := 1+rand.IntN(accounts), 1+rand.IntN(accounts), rand.IntN(10)
				err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
					_, err := tx.Exec(ctx, "UPDATE accounts SET balance = balance - $2 WHERE id = $1", min(from, to), sum)
					if err == nil {
						_, err = tx.Exec(ctx, "UPDATE accounts SET balance = balance + $2 WHERE id = $1", max(from, to), sum)
					}
					return err
				})
				if err == nil {
					done.Add(1)
				}
			}
		})
	}
	var points []time.Time
	for at := time.Now(); len(points) < 3; {
		at = waitPoint(c, at)
		points = append(points, at)
	}
	stop()
	clients.Wait()
	t.Logf("%d transfers", done.Load())
	for _, at := range slices.Backward(points) { // each is before the last restore
		for _, n := range c.Nodes { // as the restore would ask for
			aside, err := filepath.Glob(n.DataDir() + ".set-aside-*")
			for _, dir := range aside {
				err = errors.Join(err, os.RemoveAll(dir))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if r := c.Nodes[0].CLI("restore", "--to", at.Format(time.RFC3339), "--yes"); r.Code != 0 {
			t.Fatalf("restore to %s: exit %d %s%s", at, r.Code, r.Out, r.Err)
		}
		c.WaitHealthy()
		c.Eventually("no money was made or lost", func() error {
			sum, err := cluster.Query[int](c.WaitPrimary(0), cluster.Database, "SELECT sum(balance) FROM accounts")
			if err == nil && sum != accounts*each {
				err = fmt.Errorf("%d instead of %d", sum, accounts*each)
			}
			return err
		})
	}
}
