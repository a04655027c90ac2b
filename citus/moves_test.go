package citus_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
)

// TestDeferMoves checks that the running move ends and no other begins, also after a change of the coordinator's
// primary, and that the job continues when the delay has expired.
func TestDeferMoves(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(200)
	ctx, adm := t.Context(), &f.Pool.Admin
	hasTasks, err := adm.DeferMoves(ctx, f.Term, f.Want())
	require.NoError(t, err)
	require.False(t, hasTasks)
	standby := f.Servers[0].StartStandby()
	writer := f.Servers[0].Session(citustest.AppDB) // The first move waits for this session.
	_, err = writer.Exec(ctx, "BEGIN; UPDATE items SET v = 'held'")
	require.NoError(t, err)
	job, err := adm.Drain(ctx, f.Term, f.Want(), []fsm.GroupID{2}, citus.RebalanceOptions{})
	require.NoError(t, err)
	f.Servers[0].Eventually("runs a move", func(ctx context.Context) bool {
		p, err := adm.Progress(ctx, f.Want())
		return err == nil && p.Job.Tasks[citus.TaskRunning] > 0
	})

	hasTasks, err = adm.DeferMoves(ctx, f.Term, f.Want())
	require.NoError(t, err)
	require.True(t, hasTasks)
	_, err = writer.Exec(ctx, "COMMIT")
	require.NoError(t, err)
	hasNoMoves := func(ctx context.Context) bool {
		_, _ = adm.DeferMoves(ctx, f.Term, f.Want())
		moves, err := adm.MovesRunning(ctx, f.Want())
		return err == nil && len(moves) == 0
	}
	f.Servers[0].Eventually("ends the running move", hasNoMoves)
	f.Servers[0].WaitForReplay(standby)
	f.Servers[0].Kill()
	standby.Promote()
	f.Servers[0] = standby
	f.ReconcileUntilSynced()
	standby.Eventually("runs no move", hasNoMoves)
	require.Equal(t, 3, f.CountShards(2))

	standby.Exec(citustest.AppDB, "UPDATE pg_dist_background_task SET not_before = not_before - interval '60 s'")
	f.WaitForJob(job, 2*time.Minute)
	require.Zero(t, f.CountShards(2))
	f.CheckItemCount(standby, 200)
}
