package citus_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

func TestTwoDatabases(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	b := f.Servers[1].StartStandby()
	f.ExtraDatabases = []string{"second"}
	f.AddSecondary(1, b)
	f.ReconcileUntilSynced()
	for g, s := range f.Servers {
		var n int
		s.Get("second", &n, "SELECT count(*) FROM pg_dist_node")
		if n != 3 {
			t.Errorf("group %d has %d rows in the second database, want 3", g, n)
		}
	}
	f.Servers[0].Exec("second",
		"CREATE TABLE t (id int PRIMARY KEY)",
		"SELECT create_distributed_table('t', 'id', shard_count => 4)",
		"INSERT INTO t SELECT generate_series(1, 20)")
	f.Servers[1].WaitForReplay(b)
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[1], f.Standbys[1] = b, []plan.Secondary{}
	f.ReconcileUntilSynced()
	for _, db := range []string{citustest.AppDB, "second"} {
		var at string
		f.Servers[0].Get(db, &at, "SELECT nodename FROM pg_dist_node WHERE groupid = 1 AND noderole = 'primary'")
		if at != b.Addr.Host {
			t.Errorf("%s: group 1 is at %s, want %s", db, at, b.Addr.Host)
		}
	}
	var n int
	f.Servers[0].Get("second", &n, "SELECT count(*) FROM t")
	if n != 20 {
		t.Errorf("%d rows, want 20", n)
	}
	status := f.Pool.Admin.Status(t.Context(), f.Wants())
	for _, d := range status {
		require.True(t, d.InSync(), d)
		require.Len(t, d.Nodes, 2, d)
		require.Len(t, d.Nodes[1].Rows, 2, d)
		require.Len(t, d.Wanted, 2, d)
	}
	if left := f.Pool.CloseUnlistedDatabases([]string{citustest.AppDB}); !cmp.Equal(left, []string{"second"}) {
		t.Errorf("closed the sessions of databases %v, want only second", left)
	}
	if left := f.Pool.CloseUnlistedDatabases([]string{citustest.AppDB}); len(left) > 0 {
		t.Errorf("the second call closed the sessions of databases %v, want none", left)
	}
	f.Servers[0].Eventually("has no session of Matriarch in the second database", func(ctx context.Context) bool {
		const query = "SELECT count(*) FROM pg_stat_activity " +
			"WHERE datname = 'second' AND application_name LIKE 'matriarch%'"
		err := f.Servers[0].Query(ctx, "postgres", &n, query)
		return err == nil && n == 0
	})
}

func TestStatus(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	want := f.Want()
	f.Servers[1].Exec(citustest.AppDB, "UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 0")
	want.Primaries[7] = plan.Primary{}
	got := f.Pool.Admin.Status(t.Context(), []plan.Wanted{want})[0]
	require.False(t, got.InSync(), got)
	require.Len(t, got.Differences, 1)
	require.Len(t, got.Nodes, 3)
	require.NotEmpty(t, got.Nodes[2].Error.Code)
	require.True(t, strings.HasPrefix(got.Nodes[1].Rows[0].Addr, "127.254.0.1:"), got)
	var name string
	f.Servers[1].Get(citustest.AppDB, &name, "SELECT nodename FROM pg_dist_node WHERE groupid = 0")
	if name != "127.254.0.1" {
		t.Error("Status changed pg_dist_node")
	}
}

func TestRemoveGroup(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.ExtraDatabases = []string{"second"}
	b := f.Servers[2].StartStandby()
	f.AddSecondary(2, b)
	f.ReconcileUntilSynced()
	f.Servers[0].Exec("second", "CREATE TABLE other (id int PRIMARY KEY)",
		"SELECT create_distributed_table('other', 'id', shard_count => 4)")
	err := f.Pool.Admin.RemoveGroup(t.Context(), f.Term, f.Wants(), 2)
	require.ErrorIs(t, err, citus.ErrHasShards)
	require.Contains(t, fmt.Sprint(err), "database second: table public.other shard ")
	f.CheckMetadata()
	err = f.Pool.Admin.RemoveGroup(t.Context(), f.Term, f.Wants(), 0)
	require.Error(t, err, "the coordinator was removed")
	f.Servers[0].Exec("second", "DROP TABLE other")
	f.RetiredGroups = []fsm.GroupID{2}
	err = f.Pool.Admin.RemoveGroup(t.Context(), 0, f.Wants(), 2)
	require.ErrorIs(t, err, metadata.ErrNewerTerm)
	require.NoError(t, f.Pool.Admin.RemoveGroup(t.Context(), f.Term, f.Wants(), 2))
	f.ReconcileUntilSynced()
	for _, w := range f.Wants() {
		for _, g := range []fsm.GroupID{0, 1} {
			var n int
			f.Servers[g].Get(w.Database, &n, "SELECT count(*) FROM pg_dist_node WHERE groupid = 2")
			if n != 0 {
				t.Errorf("group %d still has %d rows of group 2 in %s", g, n, w.Database)
			}
		}
	}
}

func TestDrain(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.AddSecondary(2, f.Servers[2].StartStandby())
	f.ReconcileUntilSynced()
	f.CreateItems(200)
	ctx := t.Context()
	writer := f.Servers[0].Session(citustest.AppDB) // The moves wait for this session, so the test can see them.
	for _, sql := range []string{"BEGIN", "UPDATE items SET v = 'held'"} {
		_, err := writer.Exec(ctx, sql)
		require.NoError(t, err)
	}
	require.NoError(t, f.Pool.Admin.CheckDrain(ctx, f.Wants(), []fsm.GroupID{2}, citus.RebalanceOptions{}))
	job, err := f.Pool.Admin.Drain(ctx, f.Term, f.Want(), []fsm.GroupID{2}, citus.RebalanceOptions{})
	require.NoError(t, err)
	require.NotZero(t, job)
	f.Servers[0].Eventually("moves shards", func(ctx context.Context) bool {
		moves, err := f.Pool.Admin.MovesRunning(ctx, f.Want())
		return err == nil && len(moves) > 0
	})
	_, err = writer.Exec(ctx, "COMMIT")
	require.NoError(t, err)
	t.Log(f.WaitForJob(job, 2*time.Minute))
	if n := f.CountShards(2); n != 0 {
		t.Errorf("%d shards are left", n)
	}
	moves, err := f.Pool.Admin.MovesRunning(ctx, f.Want())
	require.NoError(t, err)
	require.Empty(t, moves)
	job, err = f.Pool.Admin.Drain(ctx, f.Term, f.Want(), []fsm.GroupID{2}, citus.RebalanceOptions{})
	require.NoError(t, err, "drained twice")
	require.Zero(t, job, "drained twice")
	f.ReconcileUntilSynced()
	f.CheckItemCount(f.Servers[1], 200)

	require.NoError(t, f.Pool.Admin.Undrain(ctx, f.Term, f.Want(), []fsm.GroupID{2}))
	plan, err := f.Pool.Admin.Plan(ctx, f.Want(), citus.RebalanceOptions{Strategy: "by_shard_count"})
	require.NoError(t, err)
	require.Len(t, plan, 4)
	require.Equal(t, "planned", plan[0].State)
	require.Equal(t, f.Servers[2].Addr, plan[0].To)
	f.RetiredGroups = []fsm.GroupID{2}
	require.NoError(t, f.Pool.Admin.RemoveGroup(ctx, f.Term, f.Wants(), 2))
	f.ReconcileUntilSynced()
	f.CheckItemCount(f.Servers[0], 200)
}

// TestRebalanceSurvivesFailover fails over the target of the shard moves, and then the coordinator, during a rebalance.
// It checks that the job finishes and that no row is lost.
func TestRebalanceSurvivesFailover(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	if !f.Servers[0].Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in's moves finish too quickly here; " +
			"test/citus-standin and test/e2e interrupt them")
	}
	const n = 200_000
	f.CreateItems(n)
	f.Servers[2] = citustest.NewServer(t).Create()
	f.ReconcileUntilSynced()
	target, coordinator := f.Servers[2].StartStandby(), f.Servers[0].StartStandby()
	f.Servers[2].WaitForReplay(target)
	job, err := f.Pool.Admin.Rebalance(t.Context(), f.Term, f.Want(),
		citus.RebalanceOptions{Strategy: "by_shard_count"})
	require.NoError(t, err)
	require.NotZero(t, job)
	f.WaitForMovedShards(1)
	f.Servers[2].WaitForReplay(target)
	f.Servers[2].Kill()
	target.Promote()
	f.Servers[2] = target
	f.TryReconcile()
	f.WaitForMovedShards(2)
	f.Servers[0].WaitForReplay(coordinator)
	f.Servers[0].Kill()
	coordinator.Promote()
	f.Servers[0] = coordinator
	t.Log(f.WaitForJob(job, 3*time.Minute))
	f.ReconcileUntilSynced()
	if got := f.CountShards(2); got != 4 {
		t.Errorf("%d shards have moved, want 4", got)
	}
	for _, s := range f.Servers {
		f.CheckItemCount(s, n)
	}
}

func TestStopRebalanceReturnsCancelledJob(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(1)
	ctx := t.Context()
	job, err := f.Pool.Admin.StopRebalance(ctx, f.Term, f.Want())
	require.Zero(t, job, "without a job")
	require.NoError(t, err, "without a job")
	writer := f.Servers[0].Session(citustest.AppDB) // The moves wait for this session, so the job stays active.
	for _, sql := range []string{"BEGIN", "UPDATE items SET v = 'held'"} {
		_, err := writer.Exec(ctx, sql)
		require.NoError(t, err)
	}
	started, err := f.Pool.Admin.Drain(ctx, f.Term, f.Want(), []fsm.GroupID{2}, citus.RebalanceOptions{})
	require.NotZero(t, started)
	require.NoError(t, err)
	if job, err := f.Pool.Admin.StopRebalance(ctx, f.Term, f.Want()); job != started || err != nil {
		t.Errorf("cancelled job %d, error %v; want job %d", job, err, started)
	}
}

func TestDrainSeveralGroups(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 3)
	f.CreateItems(200)
	ctx, adm, groups := t.Context(), &f.Pool.Admin, []fsm.GroupID{2, 3}
	countClosed := func() (n int) {
		f.Servers[0].Get(citustest.AppDB, &n,
			"SELECT count(*) FROM pg_dist_node WHERE groupid > 0 AND NOT shouldhaveshards")
		return n
	}
	o := citus.RebalanceOptions{Mode: "block_writes", Parallel: true}
	require.ErrorContains(t, adm.CheckDrain(ctx, f.Wants(), []fsm.GroupID{2, 9}, o), "group 9 is not registered")
	_, err := adm.Drain(ctx, f.Term, f.Want(), groups, citus.RebalanceOptions{Strategy: "unknown"})
	require.ErrorContains(t, err, "could not drain groups 2, 3")
	require.NoError(t, adm.CheckDrain(ctx, f.Wants(), groups, o))
	require.Zero(t, countClosed(), "after a failed drain and a trial")

	job, err := adm.Drain(ctx, f.Term, f.Want(), groups, o)
	require.NoError(t, err)
	f.WaitForJob(job, 2*time.Minute)
	require.Equal(t, 8, f.CountShards(1))
	require.Equal(t, 2, countClosed())
	require.NoError(t, adm.Undrain(ctx, f.Term, f.Want(), groups))
	require.Zero(t, countClosed())
}
