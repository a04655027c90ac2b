package citus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/internal/citusops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
)

// rebalance implements "citus rebalance", which spreads the shards over the groups. With --plan it only prints the
// moves, and with --stop it cancels running moves.
func rebalance(c *cli.Context, f *cmdutil.Factory) error {
	opts, err := readMoveFlags(c)
	if err != nil {
		return err
	}
	if err := f.Connect(); err != nil {
		return err
	}
	if c.Bool("stop") {
		if f.DryRun {
			return dryRunStop(c.Context, f, opts)
		}
		return stopRebalance(c.Context, f, opts)
	}
	plan, err := citusops.PlanRebalance(c.Context, f.Ops, opts.MoveOptions)
	if err != nil {
		return f.AddCommandName(err)
	}
	if plan.Active != nil {
		return watchMoves(c.Context, f, opts, plan.Active)
	}
	f.Warn(slices.Concat(plan.MissingSlots, plan.Unprotected, plan.AwaitingStandbys)...)
	if c.Bool("plan") || f.DryRun {
		return f.Print(plan.Moves, func(w tty.Stream) { renderPlan(w, plan.Moves) })
	}
	if f.IsTable() {
		renderPlan(tty.Of(f.Out), plan.Moves)
	}
	return startMoves(c.Context, f, plan, opts, "shards are balanced")
}

func dryRunStop(ctx context.Context, f *cmdutil.Factory, opts moveOptions) error {
	jobs, err := citusops.FetchActiveJobs(ctx, f.Ops, opts.MoveOptions)
	if err != nil {
		return wrapCitusError(f, err)
	}
	var lines []string
	for _, database := range slices.Sorted(maps.Keys(jobs)) {
		lines = append(lines, fmt.Sprintf("Job %d in database %s is cancelled.", jobs[database], database))
	}
	return f.StopIfDryRun(ctx, cmp.Or(strings.Join(lines, "\n"), "Nothing happens, because no shards are moving."))
}

func stopRebalance(ctx context.Context, f *cmdutil.Factory, opts moveOptions) error {
	cancelled, err := citusops.StopRebalance(ctx, f.Ops, opts.MoveOptions)
	switch {
	case err != nil:
		return wrapCitusError(f, err)
	case len(cancelled) == 0:
		return f.Done("no rebalance is running")
	}
	return f.Done("the rebalance was cancelled; completed shard moves are not undone")
}

func drainGroups(c *cli.Context, f *cmdutil.Factory) error {
	groups, groupErr := parseGroups(c)
	opts, flagErr := readMoveFlags(c)
	if err := errlist.Join(groupErr, flagErr); err != nil {
		return withGroupErrors(c, f, err, groups...)
	}
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	if f.DryRun {
		err := citusops.CheckDrain(c.Context, f.Ops, groups, opts.MoveOptions, c.Bool("undo"))
		if err != nil {
			return wrapCitusError(f, err)
		}
	}
	names := citus.NameGroups(groups)
	if c.Bool("undo") {
		if err := f.StopIfDryRun(c.Context, fmt.Sprintf("New shards are placed on %s again.", names)); err != nil {
			return err
		}
		if err := citusops.Undrain(c.Context, f.Ops, groups, opts.MoveOptions); err != nil {
			return wrapCitusError(f, err)
		}
		return f.Done("%s can receive shards again; no shards move until the next 'matriarch citus rebalance'", names)
	}
	plan := citusops.PlanDrain(c.Context, f.Ops, st.State, groups, opts.MoveOptions)
	warnOfUnreadSlots(f, plan.UnreadSlots)
	f.Warn(append(plan.MissingSlots, plan.Unprotected...)...)
	effect := fmt.Sprintf("The shards of %s move to other groups, and no new shards are placed there.", names)
	if err := f.StopIfDryRun(c.Context, effect); err != nil {
		return err
	}
	return startMoves(c.Context, f, plan, opts, "there are no shards on "+names)
}

// startMoves starts the planned shard moves, and prints the ID of each background job. With --watch it then follows
// their progress. For a database in which no shard has to move, it prints idleReason.
func startMoves(
	ctx context.Context, f *cmdutil.Factory, plan citusops.MovePlan, opts moveOptions, idleReason string,
) error {
	if len(plan.Unprotected) > 0 {
		if err := f.Confirm("yes", "Shards may move to a group that the standby site does not have."); err != nil {
			return err
		}
	}
	answers, err := plan.Run(ctx)
	if err != nil && answers == nil {
		return wrapCitusError(f, err)
	}
	jobs := answers.Jobs()
	watch := opts.watch && len(jobs) > 0
	if f.IsTable() {
		for _, a := range answers {
			switch {
			case a.Job != 0:
				fmt.Fprintf(f.Out, "%s: rebalance job %d started\n", a.Database, a.Job)
			case a.Error == "":
				fmt.Fprintf(f.Out, "%s: no shards need to move: %s\n", a.Database, idleReason)
			}
		}
		if len(jobs) > 0 && !watch {
			f.Stdout().Linef("follow the progress with 'matriarch citus rebalance --watch', or cancel with " +
				"'matriarch citus rebalance --stop'")
		}
	} else if !watch {
		if err := f.Print(answers, nil); err != nil {
			return err
		}
	}
	if err != nil || !watch {
		return wrapCitusError(f, err)
	}
	return watchMoves(ctx, f, opts, jobs)
}

// watchMoves shows the progress of the Citus background jobs that move shards, until all have ended.
func watchMoves(ctx context.Context, f *cmdutil.Factory, opts moveOptions, jobs citusops.Jobs) error {
	show, meters := tty.NewLive(io.Discard), moveMeters{}
	if f.IsTable() {
		show = tty.NewLive(f.Out)
	}
	answers, err := citusops.WatchJobs(f.CancelOnInterrupt(ctx), f.Ops, jobs, citusops.WatchOptions{
		Database: opts.Database, Interval: opts.interval,
		OnProgress: func(answers citusops.Answers, err error) {
			if _, inDatabases := errors.AsType[citusops.DatabaseErrors](err); inDatabases {
				err = wrapCitusError(f, err)
			}
			if err != nil {
				show.Show(render.Step("progress unknown, retrying", strings.Join(strings.Fields(err.Error()), " ")))
			} else {
				show.Show(meters.progressLines(f.Now(), answers)...)
			}
		},
	})
	if answers != nil && !f.IsTable() {
		err = cmp.Or(f.Print(answers, nil), err)
	}
	return wrapCitusError(f, err)
}

var moveHeader = []string{"Table", "Shard", "Size", "From", "To"}

func renderPlan(w tty.Stream, answers []citusops.Answer) {
	for _, a := range answers {
		if len(a.Moves) == 0 {
			fmt.Fprintf(w, "%s: no shards need to move\n", a.Database)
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
		title := fmt.Sprintf("%s: shards to move: %d (%s)", a.Database, len(a.Moves), progress.Size(all))
		w.Grid(title, render.GridTable(w, moveHeader, rows, "Shard", "Size"), "")
	}
}

// moveMeters holds a transfer rate meter for each Citus job and each moving shard, keyed by name. The CLI computes the
// rates itself, because Citus reports only byte counts.
type moveMeters map[string]progress.Meter

func (ms moveMeters) measure(now time.Time, name string, done, total int64) progress.Stats {
	m := ms[name]
	f := m.Measure(now, progress.Stats{Done: done, Total: total})
	ms[name] = m
	return f
}

// progressLines returns a line for each database, and a line for each shard that is moving.
func (ms moveMeters) progressLines(now time.Time, answers []citusops.Answer) (out []progress.Task) {
	for _, a := range answers {
		j := a.Progress.Job
		if j == nil {
			out = append(out, render.Step(a.Database, "no rebalance is running"))
			continue
		}
		did, all := j.Done()
		part, job := float64(did), len(out)
		out = append(out, render.Step(a.Database,
			fmt.Sprintf("job %d %s, %d of %d moves done", j.ID, j.State, did, all)))
		isRetrying := len(j.Errors) > 0 // Citus repeats a failed move from the start, so no estimate is possible.
		var copied, total int64
		for _, m := range a.Progress.Moves {
			if m.State != "moving" {
				continue
			}
			name := fmt.Sprintf("  %s %d", m.Table, m.Shard)
			f := ms.measure(now, a.Database+name, m.Copied, m.Bytes)
			if isRetrying && m.Copied >= m.Bytes { // The move may fail again after the copy, so do not show 100 %.
				f = progress.Stats{}
			}
			f.Activity = strings.ToLower(cmp.Or(m.Detail, m.State)) + " to " + m.To.String()
			out = append(out, progress.Task{Name: name, Stats: f})
			copied, total = copied+m.Copied, total+m.Bytes
		}
		// Citus does not report the sizes of moves that have not begun, so the estimate gives all moves the same
		// weight. One move may copy many colocated shards.
		const unit = 1 << 20
		if total > 0 {
			part += min(float64(copied)/float64(total), 1) * float64(max(j.Tasks[citus.TaskRunning], 1))
		}
		if j.Active() && !isRetrying {
			out[job].Left = ms.measure(now, a.Database, int64(part*unit), int64(all)*unit).Left
		}
		for _, e := range j.Errors {
			out = append(out, render.Step("  error", strings.Join(strings.Fields(e.String()), " ")))
		}
	}
	return out
}
