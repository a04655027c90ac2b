package citus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm/coded"
	"matriarch/internal/util/pgxutil"
)

// Move is a planned or running transfer of one shard to another node.
type Move struct {
	Table  string    `json:"table"`
	Shard  int64     `json:"shard"`
	Bytes  int64     `json:"bytes"`
	Copied int64     `json:"copied"` // bytes at the target now; 0 in a plan
	From   plan.Addr `json:"from"`
	To     plan.Addr `json:"to"`
	State  string    `json:"state"`            // planned, waiting, moving, done
	Detail string    `json:"detail,omitempty"` // as Citus reports it: "Copying Data", "Catching Up", ...
}

// Job is a Citus background job that rebalances shards, as citus_rebalance_status reports it.
type Job struct {
	ID          int64          `json:"id"`
	State       string         `json:"state"` // scheduled, running, finished, cancelling, cancelled, failing, failed
	Description string         `json:"description"`
	Started     *time.Time     `json:"started,omitempty"`
	Finished    *time.Time     `json:"finished,omitempty"`
	Tasks       map[string]int `json:"tasks"`            // the number of tasks by state: blocked, running, done, ...
	Errors      []plan.Finding `json:"errors,omitempty"` // of failed or retried tasks
	// AwaitsRetry means that no task is running, and that each runnable task waits: for its next attempt after a
	// failure, or because of DeferMoves.
	AwaitsRetry bool `json:"awaits_retry,omitempty"`
}

// These are the values of Citus' types citus_job_status and citus_task_status that callers check for.
const (
	JobFinished = "finished"
	TaskRunning = "running"
)

// Active reports whether the job is moving shards or is about to.
func (j Job) Active() bool {
	return slices.Contains([]string{"scheduled", "running", "cancelling", "failing"}, j.State)
}

// Done returns how many of the rebalance job's tasks have finished, and the total number of its tasks.
func (j Job) Done() (done, all int) {
	for _, n := range j.Tasks {
		all += n
	}
	return j.Tasks["done"], all
}

// Progress describes the shard moves of one database.
type Progress struct {
	Job   *Job   `json:"job,omitempty"` // the newest rebalance; nil: there was none
	Moves []Move `json:"moves"`         // current moves, including those outside a job
}

const currentMovesSQL = `SELECT table_name::text, shardid, coalesce(source_shard_size, 0),
	coalesce(target_shard_size, 0), sourcename, sourceport,
	targetname, targetport, CASE progress WHEN 0 THEN 'waiting' WHEN 1 THEN 'moving' ELSE 'done' END,
		coalesce(status, '')
	FROM get_rebalance_progress()`

func moveColumns(m *Move) []any {
	return []any{
		&m.Table, &m.Shard, &m.Bytes, &m.Copied, &m.From.Host, &m.From.Port, &m.To.Host, &m.To.Port,
		&m.State, &m.Detail,
	}
}

func newestJob(ctx context.Context, q metadata.Querier) (*Job, error) {
	const sql = `SELECT job_id, state::text, coalesce(description, ''), started_at, finished_at,
			coalesce(details, '{}'),
			(SELECT coalesce(bool_and(status = 'runnable' AND coalesce(not_before > now(), false)), false)
			FROM pg_dist_background_task t
			WHERE t.job_id = j.job_id AND status IN ('runnable', 'running', 'cancelling'))
		FROM citus_rebalance_status() j ORDER BY job_id DESC LIMIT 1`
	var j Job
	var details []byte
	err := q.QueryRow(ctx, sql).Scan(&j.ID, &j.State, &j.Description, &j.Started, &j.Finished, &details, &j.AwaitsRetry)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &j, j.parseDetails(details)
}

// parseDetails sets Tasks and Errors from the details column of citus_rebalance_status.
func (j *Job) parseDetails(details []byte) error {
	var d struct {
		Tasks []struct {
			ID      int64  `json:"task_id"`
			Message string `json:"message"`
			Retried int    `json:"retried"`
		} `json:"tasks"`
		Counts map[string]int `json:"task_state_counts"`
	}
	if err := json.Unmarshal(details, &d); err != nil {
		return fmt.Errorf("invalid details of rebalance job %d: %w", j.ID, err)
	}
	j.Tasks = d.Counts
	for _, t := range d.Tasks {
		if t.Message != "" {
			j.Errors = append(j.Errors, plan.TaskFailed.With(t.ID, coded.Count(t.Retried), t.Message))
		}
	}
	return nil
}

// Plan returns the shard moves that a rebalance of one database would make. It changes nothing, so any node may call
// it.
func (adm *Admin) Plan(ctx context.Context, want plan.Wanted, o RebalanceOptions) (moves []Move, err error) {
	// The plan's own shard_size is 0 until citus_update_table_statistics is called. The view measures the shards.
	const sql = `SELECT p.table_name::text, p.shardid, coalesce(s.shard_size, 0), 0::bigint,
			sourcename, sourceport, targetname, targetport, 'planned', ''
		FROM get_rebalance_table_shards_plan(rebalance_strategy := nullif($1, '')::name, drain_only := $2)
			WITH ORDINALITY p
		LEFT JOIN citus_shards s ON (s.shardid, s.nodename, s.nodeport) = (p.shardid, sourcename, sourceport)
		ORDER BY ordinality`
	err = adm.planOnCoordinator(ctx, 0, want, func(ctx context.Context, s *metadata.Session) (err error) {
		if err := adm.checkTableFunctions(ctx, want); err != nil {
			return err
		}
		moves, err = metadata.Collect(ctx, s, moveColumns, sql, o.Strategy, false)
		return err
	})
	return moves, metadata.Wrap(err, "could not plan a rebalance in database %s", want.Database)
}

// Progress returns the newest rebalance job of one database and the current shard moves. Any node may call it.
func (adm *Admin) Progress(ctx context.Context, want plan.Wanted) (Progress, error) {
	var out Progress
	err := adm.onCoordinator(ctx, 0, want, func(ctx context.Context, s *metadata.Session) (err error) {
		out.Job, err = newestJob(ctx, s)
		if err != nil {
			return err
		}
		out.Moves, err = metadata.Collect(ctx, s, moveColumns, currentMovesSQL)
		return err
	})
	if err != nil {
		return Progress{}, fmt.Errorf("could not read the rebalance progress in database %s: %w", want.Database, err)
	}
	return out, nil
}

// deferMovesSQL includes blocked tasks, which become runnable when a running task ends, and running tasks, which a
// restarted queue monitor repeats. It rewrites a row only every 15 s, and never shortens the delay of a retry.
const deferMovesSQL = `WITH unfinished AS (
		SELECT task_id FROM pg_dist_background_task JOIN pg_dist_background_job USING (job_id)
		WHERE job_type = 'rebalance' AND status IN ('blocked', 'runnable', 'running')
	), deferred AS (
		UPDATE pg_dist_background_task SET not_before = now() + interval '60 s'
		WHERE task_id IN (TABLE unfinished) AND coalesce(not_before, now()) < now() + interval '45 s')
	SELECT EXISTS (TABLE unfinished)`

// DeferMoves keeps Citus from starting another task of a database's rebalance job for 45 to 60 seconds. Running moves
// continue. The result reports whether the job has unfinished tasks.
//
// The delay is stored in the tasks, so it survives a switchover of the coordinator. It expires unless DeferMoves is
// called again, so the job continues whatever happens to the caller.
func (adm *Admin) DeferMoves(ctx context.Context, term uint64, want plan.Wanted) (hasTasks bool, err error) {
	err = adm.onCoordinator(ctx, term, want, func(ctx context.Context, s *metadata.Session) error {
		return s.QueryRow(ctx, deferMovesSQL).Scan(&hasTasks)
	})
	return hasTasks, metadata.Wrap(err, "could not defer the shard moves in database %s", want.Database)
}

// MovesRunning returns one diagnostic for each unfinished shard move in a database, and one for an active rebalance
// job. Such work holds locks that would keep a switchover from pausing clients. Any node may call MovesRunning, not
// only the Raft leader.
//
// A job that only waits for a retry holds no locks, and does not count. Its retry may begin during the switchover. If
// the move gets its locks first, the switchover waits for them or is aborted before it stops the primary. Otherwise the
// move waits, or fails as it would in a failover, and Citus retries it. A failed move leaves the shard at its source.
func (adm *Admin) MovesRunning(ctx context.Context, want plan.Wanted) ([]plan.Finding, error) {
	g, err := adm.Progress(ctx, want)
	const undefinedFunction = "42883" // a Citus that cannot rebalance in the background
	if pgxutil.State(err) == undefinedFunction {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []plan.Finding
	if g.Job != nil && g.Job.Active() && !g.Job.AwaitsRetry {
		done, all := g.Job.Done()
		out = append(out, plan.JobActive.With(g.Job.ID, coded.Database(want.Database), coded.State(g.Job.State),
			coded.Count(done), coded.Total(all)))
	}
	for _, m := range g.Moves {
		if m.State != "done" {
			out = append(out, plan.ShardMoving.With(m.Shard, coded.Relation(m.Table), coded.Database(want.Database),
				coded.AsFormer(m.From), m.To))
		}
	}
	return out, nil
}
