package citus_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestRefusedMovesChangeNothing checks a drain and a rebalance that only the second database refuses.
func TestRefusedMovesChangeNothing(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	coordinator, adm, ctx := f.Servers[0], &f.Pool.Admin, t.Context()
	if !coordinator.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in moves tables without a key")
	}
	f.ExtraDatabases = []string{"second"}
	f.ReconcileUntilSynced()
	f.CreateItems(1)
	coordinator.Exec("second", "CREATE TABLE nokey (a int)", "SELECT create_distributed_table('nokey', 'a')")
	auto := citus.RebalanceOptions{}
	_, drainErr := adm.Drain(ctx, f.Term, f.Wants()[1], []fsm.GroupID{2}, auto)
	for _, err := range []error{adm.CheckDrain(ctx, f.Wants(), []fsm.GroupID{2}, auto), drainErr} {
		if text := fmt.Sprint(err); !strings.Contains(text, "database second") || !strings.Contains(text, "--mode") {
			t.Errorf("error %v, want the database and --mode", err)
		}
	}
	require.NoError(t, adm.CheckDrain(ctx, f.Wants(), []fsm.GroupID{2}, citus.RebalanceOptions{Mode: "block_writes"}))
	for _, w := range f.Wants() {
		for g, s := range f.Servers {
			var changes int
			s.Get(w.Database, &changes, `SELECT (SELECT count(*) FROM pg_dist_background_job) +
				(SELECT count(*) FROM pg_dist_node WHERE groupid = 2 AND NOT shouldhaveshards)`)
			if changes != 0 {
				t.Errorf("database %s of group %d has changed", w.Database, g)
			}
		}
	}
	coordinator.Exec("second", `SELECT citus_set_node_property(nodename, nodeport, 'shouldhaveshards', false)
		FROM pg_dist_node WHERE groupid = 2`)
	if err := adm.CheckRebalance(ctx, f.Wants(), auto); !strings.Contains(fmt.Sprint(err), "--mode") {
		t.Errorf("rebalance: error %v, want --mode", err)
	}
}

// TestChecksWaitForMetadataSync checks that a request is not refused while Citus is syncing the metadata.
func TestChecksWaitForMetadataSync(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.ReconcileUntilSynced()
	coordinator, wants := f.Servers[0], f.Wants()
	const setSynced = "UPDATE pg_dist_node SET metadatasynced = %t WHERE groupid = 1"
	coordinator.Exec(wants[0].Database, fmt.Sprintf(setSynced, false))
	result := make(chan error, 1)
	go func() { result <- f.Pool.Admin.CheckUndrain(t.Context(), wants, []fsm.GroupID{1}) }()
	coordinator.Exec(wants[0].Database, "SELECT pg_sleep(2)", fmt.Sprintf(setSynced, true)) // This is a slow sync.
	require.NoError(t, <-result)
}

// TestSlowPlanningOfDrain checks that slow planning is no objection to a drain, and that a cancelled drain is undone.
func TestSlowPlanningOfDrain(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(1)
	dialer := *f.Pool.Admin.Dialer
	dialer.LockWait = 0
	dialer.TimeoutFactor = 1
	adm, groups := citus.Admin{Dialer: &dialer}, []fsm.GroupID{2}
	_, err := f.Servers[0].Session(citustest.AppDB).Exec(t.Context(), "BEGIN; LOCK pg_dist_rebalance_strategy")
	require.NoError(t, err)
	require.NoError(t, adm.CheckDrain(t.Context(), f.Wants(), groups, citus.RebalanceOptions{}))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error, 1)
	go func() {
		_, err := adm.Drain(ctx, f.Term, f.Want(), groups, citus.RebalanceOptions{Strategy: "by_shard_count"})
		result <- err
	}()
	acceptsShards := func() (accepts bool) {
		f.Servers[0].Get(citustest.AppDB, &accepts, "SELECT shouldhaveshards FROM pg_dist_node WHERE groupid = 2")
		return accepts
	}
	f.Servers[0].Eventually("plans the drain", func(context.Context) (isPlanning bool) {
		f.Servers[0].Get(citustest.AppDB, &isPlanning, `SELECT EXISTS (SELECT FROM pg_locks
			WHERE relation = 'pg_dist_rebalance_strategy'::regclass AND NOT granted)`)
		return isPlanning && !acceptsShards()
	})
	cancel()
	require.Error(t, <-result)
	require.True(t, acceptsShards())
}
