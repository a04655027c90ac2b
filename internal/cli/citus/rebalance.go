package citus

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/progress"
	"matriarch/internal/tty"
	"matriarch/transport/rpc"
)

// rebalance spreads the shards over the groups, or only prints the moves if planOnly is set.
func rebalance(ctx context.Context, f *cmdutil.Factory, opts moveOptions, planOnly bool) error {
	cl, err := f.Client()
	if err != nil {
		return err
	}
	if opts.watch {
		if jobs := fetchActiveJobs(ctx, cl, opts.request); len(jobs) > 0 {
			return watchMoves(ctx, f, cl, opts, jobs)
		}
	}
	plan, err := admin.CitusPlan.Send(ctx, cl, rpc.Nearest, opts.request)
	if err != nil {
		return fmt.Errorf("rebalance: %w", err)
	}
	if err := joinDatabaseErrors(f, plan); err != nil {
		return err
	}
	st, err := cl.Cluster(ctx)
	if err != nil {
		return err
	}
	warnOfMissingSlots(f, st.State)
	if planOnly {
		return f.Print(plan, func(w io.Writer) { renderPlan(w, plan) })
	}
	if f.IsTable() {
		renderPlan(f.Out, plan)
	}
	return startMoves(ctx, f, cl, admin.CitusRebalance, opts, "shards are balanced")
}

func stopMoves(ctx context.Context, f *cmdutil.Factory, req admin.CitusRequest) error {
	answers, err := callLeader(ctx, f, admin.CitusStop, req)
	if err := cmp.Or(err, joinDatabaseErrors(f, answers)); err != nil {
		return err
	}
	return f.Done("the running job is cancelled; shards that were moved stay where they are")
}

func drainGroup(ctx context.Context, f *cmdutil.Factory, opts moveOptions) error {
	cl, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	group := opts.request.Group
	warnOfUnreadSlots(ctx, f, cl, st.State, group)
	warnOfMissingSlots(f, st.State, group)
	return startMoves(ctx, f, cl, admin.CitusDrain, opts, fmt.Sprintf("group %d has no shards", group))
}

func undrainGroup(ctx context.Context, f *cmdutil.Factory, req admin.CitusRequest) error {
	answers, err := callLeader(ctx, f, admin.CitusUndrain, req)
	if err := cmp.Or(err, joinDatabaseErrors(f, answers)); err != nil {
		return err
	}
	return f.Done("group %d takes shards again; nothing moves before the next 'matriarch citus rebalance'", req.Group)
}

// startMoves starts a background job in each database, and watches the jobs if the user asked for that. It prints
// idleReason for a database in which nothing has to move.
func startMoves(
	ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, call *admin.CitusCall, opts moveOptions,
	idleReason string,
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
	return watchMoves(ctx, f, cl, opts, jobs)
}

// fetchActiveJobs returns the id of the running job in each database. It ignores an error, which the next call reports.
func fetchActiveJobs(ctx context.Context, cl cmdutil.Client, req admin.CitusRequest) map[string]int64 {
	answers, err := admin.CitusProgress.Send(ctx, cl, rpc.Nearest, req)
	if err != nil {
		return nil
	}
	jobs := map[string]int64{}
	for _, a := range answers {
		if a.Progress != nil && a.Progress.Job != nil && a.Progress.Job.Active() {
			jobs[a.Database] = a.Progress.Job.ID
		}
	}
	return jobs
}

// watchMoves shows the jobs' progress until all have ended. It keeps asking while the coordinator fails over.
func watchMoves(
	ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, opts moveOptions, jobs map[string]int64,
) error {
	ctx, stop := cmdutil.CancelOnInterrupt(ctx)
	defer stop()
	show, meters := tty.NewLive(io.Discard), moveMeters{}
	if f.IsTable() {
		show = tty.NewLive(f.Out)
	}
	t := time.NewTicker(opts.interval)
	defer t.Stop()
	for {
		answers, err := admin.CitusProgress.Send(ctx, cl, rpc.Nearest,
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
		select {
		case <-ctx.Done():
		case <-t.C:
		}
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
		if j := a.Progress.Job; j.State != "finished" {
			bad = append(bad, strings.Join(append([]string{fmt.Sprintf("database %s: job %d is %s", a.Database, j.ID,
				j.State)}, j.Errors...), ": "))
		}
	}
	if len(bad) > 0 {
		return fmt.Errorf("%s: %s", f.Command, strings.Join(bad, "; "))
	}
	return nil
}

var moveHeader = []string{"Table", "Shard", "Size", "From", "To"}

func renderPlan(w io.Writer, answers []admin.CitusAnswer) {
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
		render.Grid(w, fmt.Sprintf("%s: %d to move, %s", a.Database, len(a.Moves), progress.Size(all)), moveHeader,
			rows, -1, "Shard", "Size")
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
		var copied citus.Move
		for _, m := range a.Progress.Moves {
			if m.State != "moving" {
				continue
			}
			name := fmt.Sprintf("  %s %d", m.Table, m.Shard)
			f := ms.measure(now, a.Database+name, m.Copied, m.Bytes)
			f.What = strings.ToLower(cmp.Or(m.Detail, m.State)) + " to " + m.To.String()
			out = append(out, progress.Task{Name: name, Stats: f})
			copied.Copied, copied.Bytes = copied.Copied+m.Copied, copied.Bytes+m.Bytes
		}
		// Citus does not report the sizes of moves that have not begun, so all moves count alike. One move may copy
		// many colocated shards.
		const unit = 1 << 20
		if part += fractionCopied(copied) * float64(max(j.Tasks["running"], 1)); j.Active() {
			out[job].Left = ms.measure(now, a.Database, int64(part*unit), int64(all)*unit).Left
		}
		for _, e := range j.Errors {
			out = append(out, render.Step("  error", strings.Join(strings.Fields(e), " ")))
		}
	}
	return out
}

func fractionCopied(m citus.Move) float64 {
	if m.Bytes <= 0 {
		return 0
	}
	return min(float64(m.Copied)/float64(m.Bytes), 1)
}
