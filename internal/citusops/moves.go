// Package citusops has the operator procedures for Citus: rebalancing, draining, and removing or returning a worker
// group. It follows the conventions of package ops, and works with an ops.Runner.
package citusops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// Answers holds the results of one Citus request, with one entry for each database.
type Answers []Answer

// Jobs maps the name of a database to the ID of the Citus background job that moves its shards.
type Jobs map[string]int64

// DatabaseErrors holds the error messages of a Citus request or background job, one for each database in which it
// failed.
type DatabaseErrors []string

func (e DatabaseErrors) Error() string {
	var errs []error
	for _, text := range e {
		errs = append(errs, errors.New(text))
	}
	return fmt.Sprint(errlist.Join(errs...))
}

// err returns the failures in the answers as DatabaseErrors, or nil if the request succeeded in every database.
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

// Jobs returns the Citus background jobs that the request has started or has found active.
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

// callLeader sends a Citus request to the Raft leader. If the request fails in some databases, callLeader returns
// DatabaseErrors together with all answers.
func callLeader(ctx context.Context, r *ops.Runner, call *Call, req Request) (Answers, error) {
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

// MovePlan describes Citus shard moves that have not begun: a rebalance, or the drain of worker groups.
type MovePlan struct {
	// Active lists jobs that are running already. If there are any, the rest of the plan is empty.
	Active Jobs
	Moves  Answers // only for a rebalance
	// UnreadSlots lists the drained groups' replication slots that have unread changes. Such changes do not move with a
	// shard.
	UnreadSlots []ops.UnreadSlot
	// MissingSlots has warnings about permanent replication slots that are missing in groups which may receive shards.
	MissingSlots []string
	// Unprotected has a warning for each group that may receive shards, but has no member at the standby site.
	Unprotected []string
	// AwaitingStandbys has a warning for each new worker that takes no shards yet.
	AwaitingStandbys []string

	r       *ops.Runner
	call    *Call
	request Request
}

// PlanRebalance asks Citus which moves would spread the shards over the groups.
func PlanRebalance(ctx context.Context, r *ops.Runner, o MoveOptions) (p MovePlan, err error) {
	request := Request{Database: o.Database, Options: o.Transfer}
	if o.AttachToActive {
		answers, _ := ReadProgress.Send(ctx, r.Client, rpc.Nearest, request) // The next call reports an error.
		if jobs := Answers(answers).Jobs(); len(jobs) > 0 {
			return MovePlan{Active: jobs}, nil
		}
	}
	st, err := r.Client.Cluster(ctx)
	if err != nil {
		return p, err
	}
	p = MovePlan{
		MissingSlots: listMissingSlots(st.State, nil), Unprotected: listUnprotected(st.State, nil),
		AwaitingStandbys: view.ListWorkersAwaitingStandbys(st.Metadata),

		r: r, call: StartRebalance, request: request,
	}
	defer notifyOfPlanning(r)()
	p.Moves, err = PlanMoves.Send(ctx, r.Client, rpc.Nearest, request)
	return p, cmp.Or(err, p.Moves.err())
}

// notifyOfPlanning shows that Citus is planning shard moves, until the returned function is called.
func notifyOfPlanning(r *ops.Runner) (done func()) {
	r.ShowProgress(progress.Task{
		Name:     "planning",
		Activity: "Citus is choosing the shards to move; Ctrl-C cancels",
	})
	return func() { r.ShowProgress() }
}

// PlanDrain prepares to move all shards away from the worker groups, of which there must be at least one. After the
// drain, Citus places no new shards there.
func PlanDrain(ctx context.Context, r *ops.Runner, s *fsm.State, groups []fsm.GroupID, o MoveOptions) MovePlan {
	p := MovePlan{
		MissingSlots: listMissingSlots(s, groups), Unprotected: listUnprotected(s, groups),

		r: r, call: DrainGroup, request: newDrainRequest(groups, o),
	}
	for _, id := range groups {
		p.UnreadSlots = append(p.UnreadSlots, r.FetchUnreadSlots(ctx, s, id)...)
	}
	return p
}

func newDrainRequest(groups []fsm.GroupID, o MoveOptions) Request {
	return Request{Database: o.Database, Group: groups[0], OtherGroups: groups[1:], Options: o.Transfer}
}

func listUnprotected(s *fsm.State, drained []fsm.GroupID) (warnings []string) {
	for _, id := range ops.Subtract(decide.ListUnprotectedGroups(s), drained) {
		warnings = append(warnings, view.DescribeUnprotectedGroup(s, id))
	}
	return warnings
}

// listMissingSlots returns a warning for each permanent replication slot that a worker group is missing. It checks only
// the groups that can receive shards, and so skips removed groups and those that are being drained.
func listMissingSlots(s *fsm.State, drained []fsm.GroupID) (warnings []string) {
	for _, id := range ops.Subtract(s.GroupIDs(), drained) {
		if id != 0 && !s.Groups[id].Retired {
			warnings = append(warnings, view.MissingSlotWarnings(s, id)...)
		}
	}
	return warnings
}

// Run starts a Citus background job in each database in which a shard has to move. If that fails in some databases, Run
// returns DatabaseErrors together with the answers, because jobs may have begun in the other databases.
func (p MovePlan) Run(ctx context.Context) (Answers, error) {
	defer notifyOfPlanning(p.r)()
	return callLeader(ctx, p.r, p.call, p.request)
}

// CheckDrain is the dry run of draining the worker groups' shards, or of undoing a drain if undo is set. It returns an
// error if the request would be refused, and changes nothing.
func CheckDrain(ctx context.Context, r *ops.Runner, groups []fsm.GroupID, o MoveOptions, undo bool) error {
	request := newDrainRequest(groups, o)
	request.DryRunOf = DrainGroup.Name
	if undo {
		request.DryRunOf = UndrainGroup.Name
	} else {
		defer notifyOfPlanning(r)()
	}
	_, err := callLeader(ctx, r, PlanMoves, request)
	return err
}

// Undrain allows Citus to place shards on drained worker groups again.
func Undrain(ctx context.Context, r *ops.Runner, groups []fsm.GroupID, o MoveOptions) error {
	_, err := callLeader(ctx, r, UndrainGroup, newDrainRequest(groups, o))
	return err
}

// FetchActiveJobs returns the Citus background jobs that are moving shards now.
func FetchActiveJobs(ctx context.Context, r *ops.Runner, o MoveOptions) (Jobs, error) {
	answers, err := callLeader(ctx, r, ReadProgress, Request{Database: o.Database})
	return answers.Jobs(), err
}

// StopRebalance cancels the Citus background jobs that are moving shards. Shards that were moved stay where they are.
// It returns the cancelled jobs; it is not an error if there are none.
func StopRebalance(ctx context.Context, r *ops.Runner, o MoveOptions) (Jobs, error) {
	answers, err := callLeader(ctx, r, StopMoves, Request{Database: o.Database})
	return answers.Jobs(), err
}

// WatchOptions are the options of WatchJobs.
type WatchOptions struct {
	Database string // empty: all databases
	Interval time.Duration
	// OnProgress receives the result of each poll. The answers are valid only if the error is nil.
	OnProgress func(Answers, error)
}

// WatchJobs polls the progress of Citus background jobs until all have ended, and returns the last answers. It keeps
// polling during a failover of the coordinator. It returns DatabaseErrors if a job has failed or was cancelled. If ctx
// ends first, it returns an ops.UnfinishedError and no answers.
func WatchJobs(ctx context.Context, r *ops.Runner, jobs Jobs, o WatchOptions) (Answers, error) {
	for {
		all, err := ReadProgress.Send(ctx, r.Client, rpc.Nearest, Request{Database: o.Database})
		if ctx.Err() != nil {
			return nil, ops.Unfinishedf("the shard moves are not finished and continue in the background:" +
				"\nHINT: follow them with 'matriarch citus rebalance --watch'")
		}
		answers := slices.DeleteFunc(Answers(all), func(a Answer) bool { return jobs[a.Database] == 0 })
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
			state := fmt.Sprintf("database %s: rebalance job %d ended in state %s", a.Database, j.ID, j.State)
			if len(j.Errors) > 0 {
				state += ": " + message.Join(plan.DescribeEach(j.Errors), ": ")
			}
			failures = append(failures, state)
		}
	}
	if failures == nil {
		return nil
	}
	return failures
}
