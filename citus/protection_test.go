package citus_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
)

// TestNewWorkerAwaitsStandbys adds two workers without a standby to one that has a standby. The operator drains one of
// them meanwhile, so only the other may take shards when both have their standbys.
func TestNewWorkerAwaitsStandbys(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	listTakers := func() (groups []int) {
		const query = "SELECT array_agg(groupid ORDER BY groupid) FROM pg_dist_node WHERE shouldhaveshards"
		f.Servers[0].Get(citustest.AppDB, &groups, query)
		return groups
	}
	f.Protection = map[fsm.GroupID]plan.Protection{1: {Configured: 1}} // The standby is down at the moment.
	f.Servers[2], f.Servers[3] = citustest.NewServer(t).Create(), citustest.NewServer(t).Create()
	f.ReconcileUntilSynced()
	f.CreateItems(10)
	require.Zero(t, f.CountShards(2)+f.CountShards(3))
	status := f.Pool.Admin.Status(t.Context(), f.Wants())[0]
	require.True(t, status.InSync())
	require.Len(t, status.AwaitingStandbys, 2)

	_, err := f.Pool.Admin.Drain(t.Context(), f.Term, f.Want(), []fsm.GroupID{3}, citus.RebalanceOptions{})
	require.NoError(t, err)
	f.Term++
	f.Protection[2] = plan.Protection{Configured: 1, Confirmed: 1}
	f.Protection[3] = f.Protection[2]
	f.ReconcileUntilSynced()
	require.Equal(t, []int{1, 2}, listTakers())

	f.Servers[0].Exec(citustest.AppDB,
		"SELECT citus_set_node_property(nodename, nodeport, 'shouldhaveshards', false) FROM pg_dist_node "+
			"WHERE groupid = 2")
	f.ReconcileUntilSynced()
	require.Equal(t, []int{1}, listTakers())
}
