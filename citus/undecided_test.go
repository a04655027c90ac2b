package citus_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

func listPrepared(s *citustest.Server) (gids []string) {
	s.Get(citustest.AppDB, &gids, "SELECT array_agg(gid ORDER BY gid) FROM pg_prepared_xacts")
	return gids
}

// TestNewPrimaryCommitsBeforeItIsPublished checks the ways of publishing an address that include no recovery. Only
// inherited transactions with a commit record may be committed, whichever group has begun them.
func TestNewPrimaryCommitsBeforeItIsPublished(t *testing.T) {
	t.Parallel()
	ready := make(chan struct{})
	close(ready)
	for name, publish := range map[string]func(*citustest.Cluster) error{
		"prewrite": func(f *citustest.Cluster) error {
			return f.Pool.PrewriteAddress(f.T.Context(), f.Term, f.Wants(), 1, ready)
		},
		"new leader": func(f *citustest.Cluster) error {
			return f.Pool.PublishAddresses(f.T.Context(), f.Term+1, f.Wants())
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "prewrite" {
				full.Only(t)
			}
			t.Parallel()
			f := citustest.NewCluster(t, 2)
			const unrecorded, running = "citus_0_1_1_1", "citus_0_2_2_2"
			const ofWorker, ofLostGroup = "citus_2_3_3_3", "citus_7_4_4_4"
			for _, gid := range []string{unrecorded, ofWorker, ofLostGroup} {
				f.PrepareTransaction(1, gid, "SELECT 1")
			}
			const record = "INSERT INTO pg_dist_transaction (groupid, gid) VALUES "
			f.Servers[2].Exec(citustest.AppDB, record+"(1, '"+ofWorker+"')")
			next := f.LeaveUnfinishedCommit(1)
			f.ChangePrimary(1, next)
			f.PrepareTransaction(1, running, "SELECT 1")
			f.Servers[0].Exec(citustest.AppDB, record+"(1, '"+running+"')")

			require.NoError(t, publish(f))
			require.Equal(t, []string{unrecorded, running, ofLostGroup}, listPrepared(next))
			rows, _ := next.CountRowsAndPrepared()
			require.Equal(t, 2, rows)
			require.Equal(t, 1, f.CountCommitRecords(), "only a recovery may delete a record")
			var port int
			f.Servers[0].Get(citustest.AppDB, &port, "SELECT nodeport FROM pg_dist_node WHERE groupid = 1")
			require.Equal(t, next.Addr.Port, port)
		})
	}
}

// TestOnlyAbandonedTransactionsAreRecovered checks that a user's prepared transaction, and one whose initiator is still
// working on it, cause no recovery. The second is recovered when its initiator's session ends, without any timer.
func TestOnlyAbandonedTransactionsAreRecovered(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(10)
	f.Pool.Admin.RecoverEvery = 100 * citustest.Timeout
	f.ReconcileUntilSynced()
	initiator := f.Servers[0].Session(citustest.AppDB)
	_, err := initiator.Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id(); DELETE FROM items WHERE id < 0")
	require.NoError(t, err)
	var gid string
	f.Servers[0].Get(citustest.AppDB, &gid, `SELECT format('citus_0_%s_%s_9', process_id, transaction_number)
		FROM get_all_active_transactions() WHERE process_id = $1`, initiator.PgConn().PID())
	f.PrepareTransaction(1, "manual", "SELECT 1")
	f.PrepareTransaction(1, gid, "SELECT 1")

	f.Pool.BeforeRecovery = func(context.Context) { t.Error("a recovery has begun") }
	reconcileUntil(f, "the transaction is undecided", func(r citus.Report, _ error) bool {
		return r.IsUndecidedRecent && r.UnderWay.Code != plan.RecoveryRuns
	})
	f.Pool.BeforeRecovery = nil
	_, err = initiator.Exec(t.Context(), "ROLLBACK")
	require.NoError(t, err)
	reconcileUntil(f, "nothing is undecided", func(r citus.Report, err error) bool {
		return err == nil && len(r.UndecidedIn) == 0
	})
	require.Equal(t, []string{"manual"}, listPrepared(f.Servers[1]))
}
