package standin_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/full"
)

func (f cluster) countPlacements(group int) (n int) {
	f.T.Helper()
	const query = `SELECT count(*)::int FROM pg_dist_placement JOIN pg_dist_shard USING (shardid)
		WHERE shardminvalue IS NOT NULL AND groupid = $1`
	return get[int](f.T, f.Session("app"), query, group)
}

// checkRowCounts checks the row counts of the tables t and u through every node.
func (f cluster) checkRowCounts(want int) {
	f.T.Helper()
	for _, s := range []*server{f.server, f.workers[0], f.workers[1]} {
		for _, table := range []string{"t", "u"} {
			if n := get[int](f.T, s.Session("app"), "SELECT count(*)::int FROM "+table); n != want {
				f.T.Errorf("%d rows of %s through %s, want %d", n, table, s.IP, want)
			}
		}
	}
}

func TestMove(t *testing.T) {
	full.Only(t)
	f := newCluster(t)
	c, one, two := f.Session("app"), f.nodeID(1), f.nodeID(2)
	shard := get[int64](t, c, "SELECT get_shard_id_for_distribution_column('t', $1::int)", f.keyOnGroup(1))
	w := f.workers
	move := func(by int64, from, to int) string {
		return fmt.Sprintf("SELECT citus_move_shard_placement(%d, %d, %d)", by, from, to)
	}

	checkRefused(t, c, "cannot move shard to the same node", move(shard, one, one))
	checkRefused(t, c, "could not find valid entry for shard 1", move(1, one, two))
	checkRefused(t, c, "could not find placement matching",
		fmt.Sprintf("SELECT citus_move_shard_placement(%d, '%s', 1, '%s', %d)", shard, w[0].IP, w[1].IP, w[1].Port))
	checkRefused(t, w[0].Session("app"), "operation is not allowed on this node", move(shard, one, two))
	bare := get[int64](t, c, "SELECT min(shardid) FROM pg_dist_shard JOIN pg_dist_placement USING (shardid) "+
		"WHERE logicalrelid = 'u'::regclass AND groupid = 1")
	checkRefused(t, c, "REPLICA IDENTITY or PRIMARY KEY", move(bare, one, two))

	// A session that was opened before the move must find the rows on their new node.
	old := f.workers[1].Session("app")
	f.execOn(old, "SELECT count(*) FROM t")
	f.execOn(c, move(shard, one, two))
	f.checkRowCounts(100)
	if n := f.countPlacements(1); n != 3 {
		t.Errorf("%d placements left in group 1, want 3", n)
	}
	f.execOn(c, move(shard, one, two)) // This only warns, because the shard has already moved.
	checkRefused(t, c, "duplicate key", "INSERT INTO t SELECT k, v FROM t LIMIT 1")
	f.execOn(c, fmt.Sprintf("SELECT citus_move_shard_placement(%d, '%s', %d, '%s', %d, 'block_writes')",
		shard, w[1].IP, w[1].Port, w[0].IP, w[0].Port))
	f.checkRowCounts(100)
	f.execOn(c, "CALL citus_cleanup_orphaned_resources()")

	onlyPlacement := fmt.Sprintf("cannot remove or disable the node %s:%d "+
		"because because it contains the only shard placement for shard", w[1].IP, w[1].Port)
	checkRefused(t, c, onlyPlacement, fmt.Sprintf("SELECT citus_remove_node('%s', %d)", w[1].IP, w[1].Port))
	f.execOn(c, fmt.Sprintf("SELECT citus_drain_node('%s', %d, 'block_writes')", w[1].IP, w[1].Port))
	if n := f.countPlacements(2); n != 0 {
		t.Errorf("%d placements left in a drained group, want 0", n)
	}
	f.checkRowCounts(100)
	f.execOn(c, fmt.Sprintf("SELECT citus_remove_node('%s', %d)", w[1].IP, w[1].Port))
}

// TestMoveUnderLoad moves a shard back and forth while clients write and read through two nodes.
func TestMoveUnderLoad(t *testing.T) {
	full.Only(t)
	f := newCluster(t)
	c, one, two := f.Session("app"), f.nodeID(1), f.nodeID(2)
	shard := get[int64](t, c, "SELECT get_shard_id_for_distribution_column('t', $1::int)", f.keyOnGroup(1))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ends := make(chan error, 2)
	var acked [2]atomic.Int64
	for i, s := range []*server{f.server, f.workers[1]} {
		client := s.Session("app")
		go func() {
			for k := 10000 * (i + 1); ; k++ {
				if ctx.Err() != nil {
					ends <- nil
					return
				}
				seen, floor := 0, 100+acked[0].Load()+acked[1].Load()
				err := client.QueryRow(context.WithoutCancel(ctx), "SELECT count(*) FROM t").Scan(&seen)
				if err != nil || int64(seen) < floor {
					ends <- fmt.Errorf("through node %d: %d rows of at least %d: %w", i, seen, floor, err)
					return
				}
				_, err = client.Exec(context.WithoutCancel(ctx), "INSERT INTO t VALUES ($1, 'new')", k)
				if err != nil {
					ends <- fmt.Errorf("through node %d: %w", i, err)
					return
				}
				acked[i].Add(1)
			}
		}()
	}
	for range 4 {
		f.execOn(c, fmt.Sprintf("SELECT citus_move_shard_placement(%d, %d, %d, 'block_writes')", shard, one, two))
		one, two = two, one
	}
	cancel()
	for range 2 {
		require.NoError(t, <-ends)
	}
	if n, want := get[int64](t, c, "SELECT count(*) FROM t"), 100+acked[0].Load()+acked[1].Load(); n != want {
		t.Errorf("%d rows, want %d", n, want)
	}
	t.Logf("%d rows written meanwhile", acked[0].Load()+acked[1].Load())
}

// startRebalance drains group 2, allows shards on it again, and starts a rebalance whose first move is blocked by an
// open write transaction. It returns the job's ID and a function that unblocks the move.
func (f cluster) startRebalance() (job int64, release func()) {
	f.T.Helper()
	w := f.workers[1]
	f.exec(fmt.Sprintf("SELECT citus_drain_node('%s', %d, 'block_writes')", w.IP, w.Port),
		fmt.Sprintf("SELECT citus_set_node_property('%s', %d, 'shouldhaveshards', true)", w.IP, w.Port))
	writer := f.Session("app")
	f.execOn(writer, "BEGIN", "UPDATE t SET v = 'held'", "UPDATE u SET v = 'held'")
	job = get[int64](f.T, f.Session("app"), "SELECT citus_rebalance_start(shard_transfer_mode := 'block_writes')")
	return job, func() { _, _ = writer.Exec(f.T.Context(), "COMMIT") }
}

func (f cluster) jobState(ctx context.Context) string {
	var state string
	if c, err := f.Connect(ctx, "app", ""); err == nil {
		_ = c.QueryRow(ctx, "SELECT state::text FROM citus_rebalance_status()").Scan(&state)
		_ = c.Close(ctx)
	}
	return state
}

func TestRebalance(t *testing.T) {
	full.Only(t)
	f := newCluster(t)
	c := f.Session("app")
	checkRefused(t, c, "no ongoing rebalance that can be stopped", "SELECT citus_rebalance_stop()")
	checkRefused(t, c, "could not find rebalance strategy with name nope", "SELECT citus_rebalance_start('nope')")
	if job := get[*int64](t, c, "SELECT citus_rebalance_start(shard_transfer_mode := 'block_writes')"); job != nil {
		t.Errorf("job %d was started although no shard has to move", *job)
	}
	job, release := f.startRebalance()
	checkRefused(t, c, fmt.Sprintf("A rebalance is already running as job %d", job),
		"SELECT citus_rebalance_start(shard_transfer_mode := 'block_writes')")
	eventually(t, "a move is in progress", func(ctx context.Context) bool {
		var source, target string
		const query = "SELECT sourcename, targetname FROM get_rebalance_progress() " +
			"WHERE progress = 1 AND operation_type = 'move'"
		err := c.QueryRow(ctx, query).Scan(&source, &target)
		return err == nil && source == f.workers[0].IP && target == f.workers[1].IP && f.jobState(ctx) == "running"
	})
	details := get[string](t, c, "SELECT details::text FROM citus_rebalance_status()")
	for _, want := range []string{
		`"task_state_counts": {`, `"running": 1`, `"command": "SELECT pg_catalog.citus_move_shard_placement(`,
		`"hosts": {`, `"phase": "`,
	} {
		if !strings.Contains(details, want) {
			t.Errorf("details %s, want %s", details, want)
		}
	}
	const isLocked = "SELECT bool_or(mode = 'AccessShareLock') FROM pg_locks " +
		"WHERE relation = 'pg_dist_node'::regclass AND pid <> pg_backend_pid()"
	if !get[bool](t, c, isLocked) {
		t.Error("the move holds no lock on pg_dist_node")
	}
	f.execOn(c, "SELECT citus_rebalance_stop()")
	eventually(t, "the job is cancelled", func(ctx context.Context) bool { return f.jobState(ctx) == "cancelled" })
	release()
	f.checkRowCounts(100)

	job = get[int64](t, c, "SELECT citus_rebalance_start(shard_transfer_mode := 'block_writes')")
	f.execOn(c, fmt.Sprintf("SELECT citus_job_wait(%d)", job))
	if state := f.jobState(t.Context()); state != "finished" {
		t.Errorf("job is %s, want finished", state)
	}
	if a, b := f.countPlacements(1), f.countPlacements(2); a != 4 || b != 4 {
		t.Errorf("%d and %d placements, want 4 and 4", a, b)
	}
	f.checkRowCounts(100)
	if n := get[int](t, c, "SELECT count(*)::int FROM citus_job_list()"); n < 2 {
		t.Errorf("%d jobs, want both", n)
	}
	if n := get[int](t, c, "SELECT count(*)::int FROM citus_check_cluster_node_health() WHERE result"); n != 9 {
		t.Errorf("%d connections, want 9", n)
	}
	const countShards = "SELECT sum(shard_count)::int FROM citus_tables WHERE citus_table_type = 'distributed'"
	if n := get[int](t, c, countShards); n != 8 {
		t.Errorf("%d shards in citus_tables, want 8", n)
	}
}

// TestRebalanceSurvivesCrashes checks that a rebalance finishes although a worker crashes and the coordinator fails
// over.
func TestRebalanceSurvivesCrashes(t *testing.T) {
	full.Only(t)
	f := newCluster(t)
	standby := f.startStandby()
	_, release := f.startRebalance()
	eventually(t, "the job runs", func(ctx context.Context) bool { return f.jobState(ctx) == "running" })
	f.workers[1].Stop(syscall.SIGQUIT)
	f.workers[1].Start()
	release()
	lsn := get[string](t, f.Session("postgres"), "SELECT pg_current_wal_flush_lsn()::text")
	eventually(t, "the standby has the job", func(ctx context.Context) bool {
		var ok bool
		const hasReplayed = "SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn"
		return standby.Session("postgres").QueryRow(ctx, hasReplayed, lsn).Scan(&ok) == nil && ok
	})
	f.Stop(syscall.SIGQUIT)
	f.execOn(standby.Session("postgres"), "SELECT pg_promote()")
	next := cluster{server: standby, workers: f.workers}
	standby.awaitDaemon(t)
	next.exec(fmt.Sprintf("SELECT citus_update_node(1, '%s', %d)", standby.IP, standby.Port),
		"SELECT recover_prepared_transactions()")
	next.workers[0].exec("SELECT recover_prepared_transactions()")
	eventually(t, "the job is finished", func(ctx context.Context) bool { return next.jobState(ctx) == "finished" })
	if a, b := next.countPlacements(1), next.countPlacements(2); a != 4 || b != 4 {
		t.Errorf("%d and %d placements, want 4 and 4", a, b)
	}
	next.checkRowCounts(100)
}
