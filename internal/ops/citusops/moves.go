// Package citusops has the operator procedures for Citus: rebalancing, draining, and removing or returning a worker
// group. It follows the conventions of package ops, and works with an ops.Runner.
package citusops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/ops"
	"matriarch/internal/poll"
	"matriarch/internal/view"
	"matriarch/internal/view/citusview"
	"matriarch/transport/rpc"
)

// Answers holds the result of a call in each database.
type Answers []admin.CitusAnswer

// Jobs maps the name of a database to the id of its background job.
type Jobs map[string]int64

// DatabaseErrors holds the failures of a call or a job in several databases.
type DatabaseErrors []string

func (e DatabaseErrors) Error() string { return strings.Join(e, "; ") }

// err returns DatabaseErrors if the call has failed in any database.
func (answers Answers) err() error {
	var failures DatabaseErrors
	for _, a := range answers {
		if a.Error != "" {
			failures = append(failures, strings.ReplaceAll(a.Error, "\n", "; "))
		}
	}
	if failures == nil {
		return nil
	}
	return failures
}

// Jobs returns the jobs that the call has started, or has found active.
func (answers Answers) Jobs() Jobs {
	jobs := Jobs{}
	for _, a := range answers {
		if a.Job != 0 {
			jobs[a.Database] = a.Job
		} else if a.Progress != nil && a.Progress.Job != nil && a.Progress.Job.Active() {
			jobs[a.Database] = a.Progress.Job.ID
		}
	}
	return jobs
}

// callLeader makes a call to the Raft leader. With DatabaseErrors it also returns the answers.
func callLeader(ctx context.Context, r *ops.Runner, call *admin.CitusCall, req admin.CitusRequest) (Answers, error) {
	answers, err := ops.CallLeader(ctx, r.Client, call, req)
	if err != nil {
		return nil, err
	}
	return answers, Answers(answers).err()
}

// MoveOptions are the options of the procedures that move shards.
type MoveOptions struct {
	Database string // empty: all databases
	Transfer citus.RebalanceOptions
	// AttachToActive makes PlanRebalance return the active jobs, if there are any, instead of planning new moves.
	AttachToActive bool
}

// MovePlan is a rebalance or a drain that has not begun.
type MovePlan struct {
	Active       Jobs             // If there are active jobs to join, the rest of the plan is empty.
	Moves        Answers          // only for a rebalance
	UnreadSlots  []ops.UnreadSlot // Unread changes do not move with a shard.
	MissingSlots []string         // warnings about the groups that may receive shards

	r       *ops.Runner
	call    *admin.CitusCall
	request admin.CitusRequest
}

// PlanRebalance asks Citus which moves would spread the shards over the groups.
func PlanRebalance(ctx context.Context, r *ops.Runner, o MoveOptions) (p MovePlan, err error) {
	request := admin.CitusRequest{Database: o.Database, Options: o.Transfer}
	if o.AttachToActive {
		answers, _ := admin.CitusProgress.Send(ctx, r.Client, rpc.Nearest, request) // The next call reports an error.
		if jobs := Answers(answers).Jobs(); len(jobs) > 0 {
			return MovePlan{Active: jobs}, nil
		}
	}
	p = MovePlan{r: r, call: admin.CitusRebalance, request: request}
	p.Moves, err = admin.CitusPlan.Send(ctx, r.Client, rpc.Nearest, request)
	if err := cmp.Or(err, p.Moves.err()); err != nil {
		return p, err
	}
	st, err := r.Client.Cluster(ctx)
	if err == nil {
		p.MissingSlots = listMissingSlots(st.State, fsm.NoGroup)
	}
	return p, err
}

// PlanDrain prepares to move all shards away from a group, which then takes no new shards.
func PlanDrain(ctx context.Context, r *ops.Runner, s *fsm.State, id fsm.GroupID, o MoveOptions) MovePlan {
	return MovePlan{
		UnreadSlots: r.FetchUnreadSlots(ctx, s, id), MissingSlots: listMissingSlots(s, id),
		r: r, call: admin.CitusDrain, request: admin.CitusRequest{Database: o.Database, Group: id, Options: o.Transfer},
	}
}

// listMissingSlots warns of the permanent slots that are missing in the worker groups other than drained.
func listMissingSlots(s *fsm.State, drained fsm.GroupID) (warnings []string) {
	for _, id := range s.GroupIDs() {
		if id != 0 && id != drained && !s.Groups[id].Retired {
			warnings = append(warnings, view.MissingSlotWarnings(s, id)...)
		}
	}
	return warnings
}

// Run starts a background job in each database in which a shard has to move. With DatabaseErrors it also returns the
// answers, because jobs may have begun in other databases.
func (p MovePlan) Run(ctx context.Context) (Answers, error) {
	return callLeader(ctx, p.r, p.call, p.request)
}

// Undrain lets a group take shards again.
func Undrain(ctx context.Context, r *ops.Runner, id fsm.GroupID, o MoveOptions) error {
	_, err := callLeader(ctx, r, admin.CitusUndrain, admin.CitusRequest{Database: o.Database, Group: id})
	return err
}

// FetchActiveJobs returns the jobs that StopRebalance would cancel.
func FetchActiveJobs(ctx context.Context, r *ops.Runner, o MoveOptions) (Jobs, error) {
	answers, err := callLeader(ctx, r, admin.CitusProgress, admin.CitusRequest{Database: o.Database})
	return answers.Jobs(), err
}

// StopRebalance cancels the active jobs. Shards that were moved stay where they are.
func StopRebalance(ctx context.Context, r *ops.Runner, o MoveOptions) error {
	_, err := callLeader(ctx, r, admin.CitusStop, admin.CitusRequest{Database: o.Database})
	return err
}

// WatchOptions are the options of WatchJobs.
type WatchOptions struct {
	Database string // empty: all databases
	Interval time.Duration
	// OnProgress receives each reading. The answers are valid only without an error.
	OnProgress func(Answers, error)
}

// WatchJobs reads the progress of the jobs until all have ended, and returns the last reading. It keeps asking while
// the coordinator fails over. The error is DatabaseErrors if a job has not finished its work, and an
// ops.UnfinishedError without a reading if ctx ends first.
func WatchJobs(ctx context.Context, r *ops.Runner, jobs Jobs, o WatchOptions) (Answers, error) {
	for {
		all, err := admin.CitusProgress.Send(ctx, r.Client, rpc.Nearest, admin.CitusRequest{Database: o.Database})
		if ctx.Err() != nil {
			return nil, &ops.UnfinishedError{
				Detail: "not finished; it continues in the background: " +
					"'matriarch citus rebalance --watch' shows it again",
			}
		}
		answers := slices.DeleteFunc(Answers(all), func(a admin.CitusAnswer) bool { return jobs[a.Database] == 0 })
		err = cmp.Or(err, answers.err())
		o.OnProgress(answers, err)
		if err == nil && haveJobsEnded(answers, jobs) {
			return answers, checkJobsFinished(answers)
		}
		poll.Sleep(ctx, o.Interval)
	}
}

func haveJobsEnded(answers Answers, jobs Jobs) bool {
	for _, a := range answers {
		if j := a.Progress.Job; j == nil || j.ID < jobs[a.Database] || j.Active() {
			return false
		}
	}
	return len(answers) == len(jobs)
}

// checkJobsFinished returns DatabaseErrors for the ended jobs that have failed or were cancelled.
func checkJobsFinished(answers Answers) error {
	var failures DatabaseErrors
	for _, a := range answers {
		if j := a.Progress.Job; j.State != citus.JobFinished {
			state := fmt.Sprintf("database %s: job %d is %s", a.Database, j.ID, j.State)
			failures = append(failures, strings.Join(slices.Insert(citusview.DescribeEach(j.Errors), 0, state), ": "))
		}
	}
	if failures == nil {
		return nil
	}
	return failures
}
