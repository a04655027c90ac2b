package citus_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
)

// TestLeaderDoesNotDeadlockWithClients lets a client call create_reference_table while a transaction of the Raft leader
// is waiting for that client. The client must not fail. The leader may only give way, as it does to any slow
// transaction, and must then succeed in its next round.
func TestLeaderDoesNotDeadlockWithClients(t *testing.T) {
	t.Parallel()
	if !citustest.NewServer(t).Real {
		t.Skip("needs real Citus: the stand-in takes its locks in another order")
	}
	f := citustest.NewCluster(t, 1)
	f.Pool.Close()
	f.Pool.Dialer.LockWait = citustest.Timeout
	f.ReconcileUntilSynced()
	coordinator := f.Servers[0]
	reconcile := func(standbyPort int) func() error {
		return func() error {
			want := f.Want()
			want.Secondaries = map[fsm.GroupID][]plan.Secondary{1: {{
				Addr: plan.Addr{Host: "127.0.0.9", Port: standbyPort}, NodeCluster: plan.DefaultCluster,
			}}}
			_, err := f.Pool.Reconcile(t.Context(), f.Term, want)
			return err
		}
	}
	restorePoint := func() error {
		return f.Pool.CreateRestorePoint(t.Context(), f.Term, f.Wants(), "p", time.Now().Add(citustest.Timeout), nil)
	}
	for _, c := range []struct {
		table  string
		leader func() error
	}{{"restore_point", restorePoint}, {"standby_added", reconcile(8)}, {"standby_replaced", reconcile(9)}} {
		client := coordinator.Session(citustest.AppDB)
		// These statements take the same locks as the first half of create_reference_table. The short timeout makes the
		// client the victim of any deadlock.
		begin := "SET deadlock_timeout = '1ms'; BEGIN; CREATE TABLE " + c.table + " (id int); " +
			"LOCK pg_dist_node IN ROW SHARE MODE; LOCK pg_dist_partition IN ROW EXCLUSIVE MODE"
		_, err := client.Exec(t.Context(), begin)
		require.NoError(t, err)
		done := make(chan error, 1)
		go func() { done <- c.leader() }()
		coordinator.Eventually("the leader waits for the client, or has finished", func(ctx context.Context) bool {
			var waits bool
			const query = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND mode = 'ExclusiveLock')"
			return len(done) > 0 || coordinator.Query(ctx, "postgres", &waits, query) == nil && waits
		})
		_, err = client.Exec(t.Context(), "SELECT create_reference_table('"+c.table+"'); COMMIT")
		require.NoError(t, err, c.table)
		_ = client.Close(t.Context())
		if err := <-done; err != nil {
			require.ErrorAs(t, err, new(*metadata.BusyError), c.table)
		}
		require.NoError(t, c.leader(), "%s: the next round", c.table)
	}
	var port int
	coordinator.Get(citustest.AppDB, &port, "SELECT nodeport FROM pg_dist_node WHERE noderole = 'secondary'")
	if port != 9 {
		t.Errorf("the standby's row has port %d, want 9", port)
	}
}
