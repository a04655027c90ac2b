package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/progress"
	"matriarch/internal/tty"
	"matriarch/rpc"
)

func (p *program) citusRebalance(c *cli.Context, cl cluster, _ fsm.GroupID) error {
	switch {
	case c.Bool("plan") && c.Bool("stop"):
		return usagef(c, "--plan and --stop: give one of them")
	case c.Bool("stop"):
		answers, err := leadCitus(c, cl, admin.CitusStop, citusAsk(c, 0))
		if err == nil {
			err = failures(c, answers)
		}
		if err != nil {
			return err
		}
		return done(c, "the running job is cancelled; shards that were moved stay where they are")
	case c.Bool("watch"): // a job under way is joined
		if jobs := activeJobs(c, cl); len(jobs) > 0 {
			return p.watchMoves(c, cl, jobs)
		}
	}
	plan, err := admin.CitusPlan.Send(c.Context, cl, rpc.Nearest, citusAsk(c, 0))
	if err != nil {
		return fmt.Errorf("rebalance: %w", err)
	}
	if err := failures(c, plan); err != nil {
		return err
	}
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return err
	}
	warnOfMissingSlots(c, st.State)
	if c.Bool("plan") {
		return emit(c, plan, func(w io.Writer) { renderPlan(w, plan) })
	}
	if c.String("output") == "table" {
		renderPlan(p.out, plan)
	}
	answers, err := leadCitus(c, cl, admin.CitusRebalance, citusAsk(c, 0))
	if err != nil {
		return err
	}
	return p.started(c, cl, answers, "shards are balanced")
}

func (p *program) citusDrain(c *cli.Context, cl cluster, g fsm.GroupID) error {
	if c.Bool("undo") {
		answers, err := leadCitus(c, cl, admin.CitusUndrain, citusAsk(c, g))
		if err == nil {
			err = failures(c, answers)
		}
		if err != nil {
			return err
		}
		return done(c, "group %d takes shards again; nothing moves before the next 'matriarch citus rebalance'", g)
	}
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return err
	}
	warnOfUnreadSlots(c, cl, st.State, g)
	warnOfMissingSlots(c, st.State, g)
	answers, err := leadCitus(c, cl, admin.CitusDrain, citusAsk(c, g))
	if err != nil {
		return err
	}
	return p.started(c, cl, answers, fmt.Sprintf("group %d has no shards", g))
}

// started tells what began, and follows it if asked to.
func (p *program) started(c *cli.Context, cl cluster, answers []admin.CitusAnswer, idle string) error {
	jobs := map[string]int64{}
	for _, a := range answers {
		if a.Job != 0 {
			jobs[a.Database] = a.Job
		}
	}
	watch := c.Bool("watch") && len(jobs) > 0
	if c.String("output") == "table" {
		for _, a := range answers {
			switch {
			case a.Job != 0:
				fmt.Fprintf(p.out, "%s: job %d has begun\n", a.Database, a.Job)
			case a.Error == "":
				fmt.Fprintf(p.out, "%s: nothing has to move: %s\n", a.Database, idle)
			}
		}
		if len(jobs) > 0 && !watch {
			stdout(c).Linef("watch it with 'matriarch citus rebalance --watch', cancel it with 'matriarch citus rebalance --stop'")
		}
	} else if !watch {
		if err := emit(c, answers, nil); err != nil {
			return err
		}
	}
	if err := failures(c, answers); err != nil {
		return err
	}
	if watch {
		return p.watchMoves(c, cl, jobs)
	}
	return nil
}

// activeJobs are those under way, by database.
func activeJobs(c *cli.Context, cl cluster) map[string]int64 {
	jobs := map[string]int64{}
	answers, err := admin.CitusProgress.Send(c.Context, cl, rpc.Nearest, citusAsk(c, 0))
	if err != nil {
		return nil // who asks next says why
	}
	for _, a := range answers {
		if a.Progress != nil && a.Progress.Job != nil && a.Progress.Job.Active() {
			jobs[a.Database] = a.Progress.Job.ID
		}
	}
	return jobs
}

// watchMoves shows the jobs until all have ended. While a coordinator fails over nobody can tell how far they are: it asks again.
func (p *program) watchMoves(c *cli.Context, cl cluster, jobs map[string]int64) error {
	ctx, stop := signal.NotifyContext(c.Context, os.Interrupt, syscall.SIGTERM)
	defer stop()
	show, meters := tty.NewLive(io.Discard), meters{}
	if c.String("output") == "table" {
		show = tty.NewLive(p.out)
	}
	t := time.NewTicker(time.Duration(c.Float64("interval") * float64(time.Second)))
	defer t.Stop()
	for {
		answers, err := admin.CitusProgress.Send(ctx, cl, rpc.Nearest, citusAsk(c, 0))
		answers = followed(answers, jobs)
		if err == nil {
			err = failures(c, answers)
		}
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("%s: not finished; it continues in the background: 'matriarch citus rebalance --watch' shows it again", c.Command.Name)
		case err != nil:
			show.Show(step("progress unknown, asking again", err.Error()))
		default:
			show.Show(meters.moves(p.now(), answers)...)
			if ended(answers, jobs) {
				return p.endOfMoves(c, answers)
			}
		}
		select {
		case <-ctx.Done():
		case <-t.C:
		}
	}
}

// followed leaves the databases in which something was started.
func followed(answers []admin.CitusAnswer, jobs map[string]int64) (out []admin.CitusAnswer) {
	for _, a := range answers {
		if _, ours := jobs[a.Database]; ours {
			out = append(out, a)
		}
	}
	return out
}

func ended(answers []admin.CitusAnswer, jobs map[string]int64) bool {
	for _, a := range answers {
		if j := a.Progress.Job; j == nil || j.ID < jobs[a.Database] || j.Active() {
			return false
		}
	}
	return len(answers) == len(jobs)
}

func (p *program) endOfMoves(c *cli.Context, answers []admin.CitusAnswer) error {
	if c.String("output") != "table" {
		if err := emit(c, answers, nil); err != nil {
			return err
		}
	}
	var bad []string
	for _, a := range answers {
		if j := a.Progress.Job; j.State != "finished" {
			bad = append(bad, strings.Join(append([]string{fmt.Sprintf("database %s: job %d is %s", a.Database, j.ID, j.State)}, j.Errors...), ": "))
		}
	}
	if len(bad) > 0 {
		return fmt.Errorf("%s: %s", c.Command.Name, strings.Join(bad, "; "))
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
			rows = append(rows, []string{m.Table, fmt.Sprint(m.Shard), size(m.Bytes), m.From.String(), m.To.String()})
		}
		grid(w, fmt.Sprintf("%s: %d to move, %s", a.Database, len(a.Moves), size(all)), moveHeader, rows, -1, "Shard", "Size")
	}
}

// step is a progress line without figures.
func step(name, what string) tty.Task {
	return tty.Task{Name: name, Figures: progress.Figures{What: what}}
}

// meters measure jobs and shards by their names: Citus tells only sizes.
type meters map[string]progress.Meter

func (ms meters) measure(now time.Time, name string, done, total int64) progress.Figures {
	m := ms[name]
	f := m.Measure(now, progress.Figures{Done: done, Total: total})
	ms[name] = m
	return f
}

// moves is a line for each database, and one for each shard on its way.
func (ms meters) moves(now time.Time, answers []admin.CitusAnswer) (out []tty.Task) {
	for _, a := range answers {
		j := a.Progress.Job
		if j == nil {
			out = append(out, step(a.Database, "nothing is under way"))
			continue
		}
		did, all := j.Done()
		part, job := float64(did), len(out)
		out = append(out, step(a.Database, fmt.Sprintf("job %d %s, %d of %d moves done", j.ID, j.State, did, all)))
		var copied citus.Move
		for _, m := range a.Progress.Moves {
			if m.State != "moving" {
				continue
			}
			name := fmt.Sprintf("  %s %d", m.Table, m.Shard)
			f := ms.measure(now, a.Database+name, m.Copied, m.Bytes)
			f.What = strings.ToLower(cmp.Or(m.Detail, m.State)) + " to " + m.To.String()
			out = append(out, tty.Task{Name: name, Figures: f})
			copied.Copied, copied.Bytes = copied.Copied+m.Copied, copied.Bytes+m.Bytes
		}
		// Citus does not tell the sizes of moves that have not begun, so all count alike. One move may copy many colocated shards.
		const unit = 1 << 20
		if part += share(copied) * float64(max(j.Tasks["running"], 1)); j.Active() {
			out[job].Left = ms.measure(now, a.Database, int64(part*unit), int64(all)*unit).Left
		}
		for _, e := range j.Errors {
			out = append(out, step("  error", strings.Join(strings.Fields(e), " ")))
		}
	}
	return out
}

func share(m citus.Move) float64 {
	if m.Bytes <= 0 {
		return 0
	}
	return min(float64(m.Copied)/float64(m.Bytes), 1)
}
