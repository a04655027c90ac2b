package citus

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/poll"
	"matriarch/internal/progress"
	"matriarch/internal/tty"
	"matriarch/internal/view/citusview"
	"matriarch/transport/rpc"
)

// rebalance spreads the shards over the groups, prints the moves that this would take, or stops the moves.
func rebalance(c *cli.Context, f *cmdutil.Factory) error {
	opts, err := readMoveFlags(c)
	switch {
	case err != nil:
		return err
	case c.Bool("plan") && c.Bool("stop"):
		return cmdutil.Usagef("--plan and --stop: give one of them")
	case c.Bool("stop"):
		return changeMetadata(c.Context, f, admin.CitusStop, opts.request,
			"the running job is cancelled; shards that were moved stay where they are")
	}
	if err := f.Connect(); err != nil {
		return err
	}
	if opts.watch {
		if jobs := fetchActiveJobs(c.Context, f.Client, opts.request); len(jobs) > 0 {
			return watchMoves(c.Context, f, opts, jobs)
		}
	}
	plan, err := admin.CitusPlan.Send(c.Context, f.Client, rpc.Nearest, opts.request)
	if err != nil {
		return fmt.Errorf("rebalance: %w", err)
	}
	if err := joinDatabaseErrors(f, plan); err != nil {
		return err
	}
	st, err := f.Client.Cluster(c.Context)
	if err != nil {
		return err
	}
	warnOfMissingSlots(f, st.State)
	if c.Bool("plan") {
		return f.Print(plan, func(w tty.Stream) { renderPlan(w, plan) })
	}
	if f.IsTable() {
		renderPlan(tty.Of(f.Out), plan)
	}
	return startMoves(c.Context, f, admin.CitusRebalance, opts, "shards are balanced")
}

func drainGroup(c *cli.Context, f *cmdutil.Factory, group fsm.GroupID) error {
	opts, err := readMoveFlags(c)
	if err != nil {
		return err
	}
	opts.request.Group = group
	if c.Bool("undo") {
		done := fmt.Sprintf("group %d takes shards again; nothing moves before the next 'matriarch citus rebalance'",
			group)
		return changeMetadata(c.Context, f, admin.CitusUndrain, opts.request, done)
	}
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	warnOfUnreadSlots(c.Context, f, st.State, group)
	warnOfMissingSlots(f, st.State, group)
	return startMoves(c.Context, f, admin.CitusDrain, opts, fmt.Sprintf("group %d has no shards", group))
}

// changeMetadata makes a call that starts no job, and prints done if it has succeeded in all databases.
func changeMetadata(
	ctx context.Context, f *cmdutil.Factory, call *admin.CitusCall, req admin.CitusRequest, done string,
) error {
	answers, err := callLeader(ctx, f, call, req)
	if err := cmp.Or(err, joinDatabaseErrors(f, answers)); err != nil {
		return err
	}
	return f.Done("%s", done)
}

// startMoves starts a background job in each database, and watches the jobs if the user asked for that. It prints
// idleReason for a database in which nothing has to move.
func startMoves(
	ctx context.Context, f *cmdutil.Factory, call *admin.CitusCall, opts moveOptions, idleReason string,
) error {
	answers, err := callLeader(ctx, f, call, opts.request)
	if err != nil {
		return err
	}
	jobs := map[string]int64{}
	for _, a := range answers {
		if a.Job != 0 {
			jobs[a.Database] = a.Job
		}
	}
	watch := opts.watch && len(jobs) > 0
	if f.IsTable() {
		for _, a := range answers {
			switch {
			case a.Job != 0:
				fmt.Fprintf(f.Out, "%s: job %d has begun\n", a.Database, a.Job)
			case a.Error == "":
				fmt.Fprintf(f.Out, "%s: nothing has to move: %s\n", a.Database, idleReason)
			}
		}
		if len(jobs) > 0 && !watch {
			f.Stdout().Linef("watch it with 'matriarch citus rebalance --watch', " +
				"cancel it with 'matriarch citus rebalance --stop'")
		}
	} else if !watch {
		if err := f.Print(answers, nil); err != nil {
			return err
		}
	}
	if err := joinDatabaseErrors(f, answers); err != nil || !watch {
		return err
	}
	return watchMoves(ctx, f, opts, jobs)
}

// fetchActiveJobs returns the id of the running job in each database. It ignores an error, which the next call reports.
func fetchActiveJobs(ctx context.Context, cl cmdutil.Client, req admin.CitusRequest) map[string]int64 {
	answers, _ := admin.CitusProgress.Send(ctx, cl, rpc.Nearest, req)
	jobs := map[string]int64{}
	for _, a := range answers {
		if a.Progress != nil && a.Progress.Job != nil && a.Progress.Job.Active() {
			jobs[a.Database] = a.Progress.Job.ID
		}
	}
	return jobs
}

// watchMoves shows the jobs' progress until all have ended. It keeps asking while the coordinator fails over.
func watchMoves(ctx context.Context, f *cmdutil.Factory, opts moveOptions, jobs map[string]int64) error {
	ctx = f.CancelOnInterrupt(ctx)
	show, meters := tty.NewLive(io.Discard), moveMeters{}
	if f.IsTable() {
		show = tty.NewLive(f.Out)
	}
	for {
		answers, err := admin.CitusProgress.Send(ctx, f.Client, rpc.Nearest,
			admin.CitusRequest{Database: opts.request.Database})
		answers = slices.DeleteFunc(answers, func(a admin.CitusAnswer) bool { return jobs[a.Database] == 0 })
		err = cmp.Or(err, joinDatabaseErrors(f, answers))
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("%s: not finished; it continues in the background: "+
				"'matriarch citus rebalance --watch' shows it again", f.Command)
		case err != nil:
			show.Show(render.Step("progress unknown, asking again", err.Error()))
		default:
			show.Show(meters.progressLines(f.Now(), answers)...)
			if haveJobsEnded(answers, jobs) {
				return reportEndedJobs(f, answers)
			}
		}
		poll.Sleep(ctx, opts.interval)
	}
}

func haveJobsEnded(answers []admin.CitusAnswer, jobs map[string]int64) bool {
	for _, a := range answers {
		if j := a.Progress.Job; j == nil || j.ID < jobs[a.Database] || j.Active() {
			return false
		}
	}
	return len(answers) == len(jobs)
}

func reportEndedJobs(f *cmdutil.Factory, answers []admin.CitusAnswer) error {
	if !f.IsTable() {
		if err := f.Print(answers, nil); err != nil {
			return err
		}
	}
	var bad []string
	for _, a := range answers {
		if j := a.Progress.Job; j.State != citus.JobFinished {
			state := fmt.Sprintf("database %s: job %d is %s", a.Database, j.ID, j.State)
			bad = append(bad, strings.Join(append([]string{state}, citusview.DescribeEach(j.Errors)...), ": "))
		}
	}
	if len(bad) > 0 {
		return fmt.Errorf("%s: %s", f.Command, strings.Join(bad, "; "))
	}
	return nil
}

var moveHeader = []string{"Table", "Shard", "Size", "From", "To"}

func renderPlan(w tty.Stream, answers []admin.CitusAnswer) {
	for _, a := range answers {
		if len(a.Moves) == 0 {
			fmt.Fprintf(w, "%s: nothing has to move\n", a.Database)
			continue
		}
		var rows [][]string
		var all int64
		for _, m := range a.Moves {
			all += m.Bytes
			rows = append(rows, []string{
				m.Table, fmt.Sprint(m.Shard), progress.Size(m.Bytes), m.From.String(), m.To.String(),
			})
		}
		title := fmt.Sprintf("%s: %d to move, %s", a.Database, len(a.Moves), progress.Size(all))
		w.Grid(title, render.GridTable(w, moveHeader, rows, "Shard", "Size"), "")
	}
}

// moveMeters measures the rate of each job and shard by its name, because Citus reports only sizes.
type moveMeters map[string]progress.Meter

func (ms moveMeters) measure(now time.Time, name string, done, total int64) progress.Stats {
	m := ms[name]
	f := m.Measure(now, progress.Stats{Done: done, Total: total})
	ms[name] = m
	return f
}

// progressLines returns a line for each database, and a line for each shard that is moving.
func (ms moveMeters) progressLines(now time.Time, answers []admin.CitusAnswer) (out []progress.Task) {
	for _, a := range answers {
		j := a.Progress.Job
		if j == nil {
			out = append(out, render.Step(a.Database, "nothing is under way"))
			continue
		}
		did, all := j.Done()
		part, job := float64(did), len(out)
		out = append(out, render.Step(a.Database,
			fmt.Sprintf("job %d %s, %d of %d moves done", j.ID, j.State, did, all)))
		var copied, total int64
		for _, m := range a.Progress.Moves {
			if m.State != "moving" {
				continue
			}
			name := fmt.Sprintf("  %s %d", m.Table, m.Shard)
			f := ms.measure(now, a.Database+name, m.Copied, m.Bytes)
			f.What = strings.ToLower(cmp.Or(m.Detail, m.State)) + " to " + m.To.String()
			out = append(out, progress.Task{Name: name, Stats: f})
			copied, total = copied+m.Copied, total+m.Bytes
		}
		// Citus does not report the sizes of moves that have not begun, so all moves count alike. One move may copy
		// many colocated shards.
		const unit = 1 << 20
		if total > 0 {
			part += min(float64(copied)/float64(total), 1) * float64(max(j.Tasks[citus.TaskRunning], 1))
		}
		if j.Active() {
			out[job].Left = ms.measure(now, a.Database, int64(part*unit), int64(all)*unit).Left
		}
		for _, e := range citusview.DescribeEach(j.Errors) {
			out = append(out, render.Step("  error", strings.Join(strings.Fields(e), " ")))
		}
	}
	return out
}
