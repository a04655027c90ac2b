package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/poll"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestCitusGrowsAndShrinks runs transfers, writes to a reference table and migrations while the cluster grows from one
// worker group to three, and shrinks again. A power loss and a switchover fall into the rebalance.
func TestCitusGrowsAndShrinks(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coord := c.Bootstrap("c1")
	c.Join(1, "a1", "a2")
	c.WaitHealthy()
	waitMetadataInSync(c, coord)
	mustRun(t, coord, "config", "set", "-p", "citus.max_background_task_executors=2",
		"-p", "citus.max_background_task_executors_per_node=2")
	createBankTables(c)
	coord.Exec(cluster.Database, "ALTER TABLE rates REPLICA IDENTITY FULL", "CREATE TABLE events (id int PRIMARY KEY)",
		"SELECT create_distributed_table('events', 'id', shard_count => 3, colocate_with => 'none')")
	transfers := startSteadyClient(t, coord, 50*time.Millisecond, transfer)
	rates := startSteadyClient(t, coord, 200*time.Millisecond, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "UPDATE rates SET n = n + 1")
		return err
	})
	migrations := startSteadyClient(t, coord, time.Second, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, fmt.Sprintf("ALTER TABLE events ADD c%d int", time.Now().UnixNano()))
		return err
	})
	clients := []*steadyClient{transfers, rates, migrations}

	c.Join(2, "b1")
	c.Join(3, "d1")
	c.WaitHealthy()
	waitMetadataInSync(c, coord)
	require.Contains(t, runCommand(c, coord, "citus", "status").Out, "group 2 takes no shards until")
	mustRun(t, coord, "citus", "drain", "2", "3", "--undo")
	old := c.WaitPrimary(1)
	stallMoves(t, old)
	mustRun(t, coord, "citus", "rebalance", "--strategy", "by_shard_count", "--parallel")
	waitStalledMove(c, old)
	old.PowerOff()
	next := c.WaitPrimary(1, old)
	resumeMoves := stallMoves(t, next)
	old.Start()
	c.WaitHealthy()
	waitMetadataInSync(c, coord)
	waitStalledMove(c, next)

	refused := coord.CLI("switchover", "--group", "1", "--yes")
	require.Contains(t, refused.Err, "--wait-moves")
	require.Contains(t, coord.CLI("switchover", "--group", "1", "--dry-run").Err, "--wait-moves")
	mustRun(t, coord, "switchover", "--group", "1", "--dry-run", "--wait-moves", "10m")
	switched := make(chan cluster.Result, 1)
	go func() { switched <- coord.CLI("switchover", "--group", "1", "--yes", "--wait-moves", "10m") }()
	const tasks = "SELECT count(*)::int FROM pg_dist_background_task WHERE status IN ('blocked', 'runnable')"
	waitNumber(c, coord, tasks+" AND coalesce(not_before, now()) < now() + interval '30 s'", 0)
	for _, client := range clients {
		t.Logf("errors until the switchover: %v", client.takeErrors())
	}
	resumeMoves()
	wantExitZero(t, <-switched)
	require.NotZero(t, query[int](t, coord, tasks), "the switchover has waited for the whole job")
	for _, client := range clients {
		client.waitCommits(c)
		if err := client.takeErrors(); err != nil {
			t.Errorf("the switchover caused errors: %v", err)
		}
	}

	const groups = `SELECT count(DISTINCT groupid)::int FROM pg_dist_placement JOIN pg_dist_shard USING (shardid)
		WHERE logicalrelid = 'accounts'::regclass`
	runCommand(c, coord, "citus", "rebalance", "--strategy", "by_shard_count", "--watch")
	wantNumber(t, coord, "SELECT count(*)::int FROM pg_dist_background_job", 1)
	wantNumber(t, coord, groups, 3)
	runCommand(c, coord, "citus", "drain", "2", "3", "--parallel", "--watch")
	wantNumber(t, coord, "SELECT count(*)::int FROM pg_dist_background_job", 2)
	wantNumber(t, coord, groups, 1)
	for _, client := range clients {
		client.waitCommits(c)
		client.stop()
		t.Logf("%d commits in %d attempts; later errors: %v", client.commits.Load(), client.attempts.Load(),
			client.takeErrors())
	}

	const columns = "SELECT count(*)::int - 1 FROM pg_attribute WHERE attrelid = 'events'::regclass AND attnum > 0"
	for sql, client := range map[string]*steadyClient{"TABLE rates": rates, columns: migrations} {
		got := query[int](t, coord, sql)
		require.GreaterOrEqual(t, int64(got), client.commits.Load(), sql)
		require.LessOrEqual(t, int64(got), client.attempts.Load(), sql)
		for g := 1; g <= 3; g++ {
			waitNumber(c, c.WaitPrimary(g), sql, got)
		}
	}
	mustRun(t, coord, "citus", "remove-group", "3", "--yes")
	mustRun(t, coord, "citus", "remove-group", "2", "--yes")
	wantNumber(t, coord, "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)
}

// stallMoves opens a transaction on n. A shard move from n cannot create its replication slot until resume is called.
func stallMoves(t *testing.T, n *cluster.Node) (resume func()) {
	t.Helper()
	conn, err := n.Connect(t.Context(), cluster.Database)
	require.NoError(t, err)
	resume = func() { _ = conn.Close(context.WithoutCancel(t.Context())) }
	t.Cleanup(resume)
	_, err = conn.Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()")
	require.NoError(t, err)
	return resume
}

func waitStalledMove(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	waitNumber(c, n, `SELECT least(count(*), 1)::int FROM pg_stat_activity
		WHERE backend_type = 'walsender' AND wait_event = 'transactionid'`, 1)
}

// steadyClient repeats one transaction. It keeps its session until an error occurs.
type steadyClient struct {
	attempts, commits atomic.Int64
	stop              func()

	mu   sync.Mutex
	errs []error
}

func startSteadyClient(
	t *testing.T, n *cluster.Node, interval time.Duration, work func(context.Context, *pgx.Conn) error,
) *steadyClient {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	s := &steadyClient{stop: func() {
		cancel()
		running.Wait()
	}}
	t.Cleanup(s.stop)
	runSession := func() error { // A stop lets the current transaction finish, unless the test has ended.
		conn, err := n.Connect(t.Context(), cluster.Database)
		if err != nil {
			return err
		}
		defer conn.Close(t.Context())
		for poll.Sleep(ctx, interval) {
			s.attempts.Add(1)
			if err := work(t.Context(), conn); err != nil {
				return err
			}
			s.commits.Add(1)
		}
		return nil
	}
	running.Go(func() {
		for poll.Sleep(ctx, time.Second) {
			err := runSession()
			s.mu.Lock()
			s.errs = append(s.errs, err)
			s.mu.Unlock()
		}
	})
	return s
}

// takeErrors returns the errors since its last call.
func (s *steadyClient) takeErrors() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := errors.Join(s.errs...)
	s.errs = nil
	return err
}

func (s *steadyClient) waitCommits(c *cluster.Cluster) {
	c.T.Helper()
	want := s.commits.Load() + 10
	c.Eventually("the client commits", func() error {
		if got := s.commits.Load(); got < want {
			return fmt.Errorf("%d commits, want %d", got, want)
		}
		return nil
	})
}
