package citus

import (
	"context"
	"time"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
)

// jobCheckInterval is the time between two searches for failing background jobs in one database.
const jobCheckInterval = 10 * time.Second

// FailingJob is a Citus background job with a task that has failed more than once.
type FailingJob struct {
	ID       int64  `json:"id"`
	Failures int    `json:"failures"` // of the task that has failed most often
	Error    string `json:"error"`    // the beginning of that task's last message
	// Aborted means that Citus no longer retries the task. Such a job is reported for a day, or until the next job.
	Aborted bool `json:"aborted,omitempty"`
}

const failingJobsSQL = `SELECT DISTINCT ON (job_id) job_id, retry_count, left(message, 400), status = 'error'
	FROM pg_dist_background_task JOIN pg_dist_background_job USING (job_id)
	WHERE retry_count > 1 AND (status IN ('runnable', 'running') OR status = 'error'
		AND coalesce(finished_at, now()) > now() - interval '1 day'
		AND job_id = (SELECT max(job_id) FROM pg_dist_background_job))
	ORDER BY job_id DESC, retry_count DESC LIMIT 3`

// jobCheck is the result of the last search for failing background jobs in one database.
type jobCheck struct {
	at      time.Time
	failing []FailingJob
}

// findFailingJobs returns the failing background jobs of the round's database. It queries the coordinator at most once
// in jobCheckInterval. If the query fails, the previous result stays valid, so that an alert survives a failover.
func (r *round) findFailingJobs(ctx context.Context) []FailingJob {
	last := r.jobChecks[r.want.Database]
	s := r.existingSession(plan.Endpoint{Addr: r.want.Primaries[0].Addr, Database: r.want.Database})
	if s == nil || r.seen[0].Extension == "" || time.Since(last.at) < jobCheckInterval {
		return last.failing
	}
	ctx, cancel := context.WithTimeout(ctx, r.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	columns := func(j *FailingJob) []any { return []any{&j.ID, &j.Failures, &j.Error, &j.Aborted} }
	if failing, err := metadata.Collect(ctx, s, columns, failingJobsSQL); err == nil {
		last.failing = failing
	}
	last.at = time.Now()
	r.jobChecks[r.want.Database] = last
	return last.failing
}
