// Package jobwatch turns the repeated failures of a node's background jobs into conditions. A job passes the result of
// each run to Tracker.Record, and 'matriarch status' lists a job that keeps failing as the problem job-fails.
package jobwatch

import (
	"sync"
	"time"

	"matriarch/fsm"
)

// reportAfter is how long a job must keep failing to be reported. A restart or a failover causes shorter failures.
const reportAfter = time.Minute

// Tracker records which jobs are failing. It is safe for concurrent use. The zero value is ready for use, and a nil
// Tracker ignores all results.
type Tracker struct {
	mu      sync.Mutex
	failing map[fsm.Job]failureSeries
}

// failureSeries describes the failures of a job since its last success.
type failureSeries struct {
	began     time.Time
	condition fsm.Condition // zero until the job is reported
}

// Record stores the result of one run of a job. A job that has nothing to do, such as a primary's job on a standby,
// must record a success. Viewers can read the error, so it must contain no secret.
//
// A job is reported once it fails again at least a minute after its first failure. The condition keeps that error
// until the job succeeds, because each change of a condition is written to the Raft log.
func (t *Tracker) Record(job fsm.Job, err error) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch series, wasFailing := t.failing[job]; {
	case err == nil:
		delete(t.failing, job)
	case !wasFailing:
		if t.failing == nil {
			t.failing = map[fsm.Job]failureSeries{}
		}
		t.failing[job] = failureSeries{began: time.Now()}
	case series.condition.Code == "" && time.Since(series.began) >= reportAfter:
		series.condition = fsm.JobFails.With(job, err)
		t.failing[job] = series
	}
}

// Conditions returns a condition for each job that keeps failing, in a fixed order.
func (t *Tracker) Conditions() (found fsm.Conditions) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, job := range fsm.Jobs {
		found.Add(t.failing[job].condition)
	}
	return found
}
