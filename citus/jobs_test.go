package citus_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/citustest"
)

// TestFailingJob checks that a job whose task waits for a retry is reported, and does not count as a running move.
func TestFailingJob(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	f.Servers[0].Exec(citustest.AppDB, `WITH j AS (INSERT INTO pg_dist_background_job (job_type, description, state)
			VALUES ('rebalance', 'test', 'running') RETURNING job_id)
		INSERT INTO pg_dist_background_task (job_id, command, retry_count, not_before, message)
		SELECT job_id, 'SELECT pg_sleep(600)', 3, now() + interval '1 hour', 'ERROR: no luck' FROM j`)
	moves, err := f.Pool.Admin.MovesRunning(t.Context(), f.Want())
	require.NoError(t, err, "while the task waits")
	require.Empty(t, moves, "while the task waits")
	f.Pool.CloseUnlistedDatabases(nil) // The pool forgets its last search for failing jobs.
	report, err := f.Pool.Reconcile(t.Context(), f.Term, f.Want())
	jobs := report.FailingJobs
	require.Len(t, jobs, 1, err)
	require.Equal(t, 3, jobs[0].Failures)
	require.Equal(t, "ERROR: no luck", jobs[0].Error)
	require.False(t, jobs[0].Aborted, jobs)
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_background_task SET not_before = now()")
	moves, err = f.Pool.Admin.MovesRunning(t.Context(), f.Want())
	require.NoError(t, err, "when the retry is due")
	require.Len(t, moves, 1, "when the retry is due")
}
