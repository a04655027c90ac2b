package citus_test

import (
	"testing"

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
	if moves, err := f.Pool.Admin.MovesRunning(t.Context(), f.Want()); err != nil || len(moves) > 0 {
		t.Errorf("while the task waits: moves %v, error %v", moves, err)
	}
	f.Pool.CloseUnlistedDatabases(nil) // The pool forgets its last search for failing jobs.
	report, err := f.Pool.Reconcile(t.Context(), f.Term, f.Want())
	jobs := report.FailingJobs
	if len(jobs) != 1 || jobs[0].Failures != 3 || jobs[0].Error != "ERROR: no luck" || jobs[0].Aborted {
		t.Errorf("failing jobs %+v, error %v", jobs, err)
	}
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_background_task SET not_before = now()")
	if moves, err := f.Pool.Admin.MovesRunning(t.Context(), f.Want()); err != nil || len(moves) != 1 {
		t.Errorf("when the retry is due: moves %v, error %v", moves, err)
	}
}
