package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"

	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/progress"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func restoreVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "restore", Usage: "take the cluster, or a group, back to an earlier time", Category: "Change", Action: func(c *cli.Context) error { return restore(c, f) },
		Description: "The backup is restored beside the data, while clients keep working. Once it is complete the servers stop, the copy takes the place of the data on one of them, and the\n" +
			"others are cloned from it. What was there before is set aside on each host, with all that was written since.\n" +
			"Example:\n   matriarch restore --to '2026-12-21 02:10' --dry-run\n   matriarch restore --to before-migration\n   matriarch restore --to latest",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("only this group; those of a Citus cluster go together"),
			&cli.StringFlag{Name: "to", Usage: "`TARGET`: a time (2026-12-21 02:10:30 in this terminal's time zone, or 2026-12-21T02:10:30+01:00), the name of a restore point, or latest"},
			&cli.BoolFlag{Name: "abort", Usage: "cancel a running restore and keep the current data"},
			&cli.BoolFlag{Name: "dry-run", Usage: "only say what would happen"}, cmdutil.YesFlag(),
		},
	}
}

func restore(c *cli.Context, f *cmdutil.Factory) error {
	if c.Bool("abort") && (c.IsSet("to") || c.Bool("dry-run")) {
		return cmdutil.Usagef("--abort takes neither --to nor --dry-run")
	}
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	if c.Bool("abort") {
		return abortRestore(c, f, cl, st.State)
	}
	begin, err := restoring(c, st, f.Now())
	if err != nil {
		return err
	}
	if err := admin.CheckMaySubmit(c.Context, cl, begin); err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	plan, err := st.State.PlanRestore(begin, f.Now())
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	for _, part := range plan {
		cmdutil.WarnOfUnloggedTables(c.Context, f, cl, st, part.Group)
	}
	text := restoreText(st.State, plan, f.Now())
	if c.Bool("dry-run") {
		return f.Done("%s\nNothing was changed.", text)
	}
	if err := f.Confirm("restore", text); err != nil {
		return err
	}
	defer cmdutil.CatchInterrupt(c)()
	if err := f.Submit(c.Context, cl, begin); err != nil {
		return err
	}
	to, err := awaitRestore(c.Context, f, cl, plan)
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return errors.New("restore: not finished; it continues in the background: 'matriarch list' shows it, 'matriarch restore --abort' cancels it")
	}
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	return f.Done("restored to %s; the former data is set aside on each host: 'matriarch status NODE' names the place", render.Time(to))
}

// restoring reads the command line. The groups of a Citus cluster go back together.
func restoring(c *cli.Context, st view.Status, now time.Time) (r fsm.RestoreBegin, err error) {
	r = fsm.RestoreBegin{ID: uuid.NewString(), By: cmdutil.Operator(), All: !c.IsSet("group") && st.State.Cluster.Settings.Citus}
	f := view.NewCluster(st)
	if !r.All {
		if err := cmdutil.DefaultGroup(c, st); err != nil {
			return r, err
		}
		r.Group = fsm.GroupID(c.Int("group"))
		if _, ok := st.State.Groups[r.Group]; !ok {
			return r, fmt.Errorf("restore: there is no group %d: %s", r.Group, render.GroupNames(f))
		}
	}
	for _, m := range f.Members {
		if m.Silent {
			r.Silent = append(r.Silent, m.ID)
		}
	}
	if to := c.String("to"); to != "" && unicode.IsLetter(rune(to[0])) {
		r.Name = to
	} else {
		r.To, err = cmdutil.ParsePastTime(to, now)
	}
	return r, err
}

func abortRestore(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, s *fsm.State) error {
	for _, id := range s.GroupIDs() {
		if r := s.Groups[id].Restore; r != nil && (!c.IsSet("group") || int(id) == c.Int("group")) {
			return f.Apply(c.Context, cl, fsm.RestoreMove{Group: id, ID: r.ID, Failed: "given up by " + cmdutil.Operator()}, "%s", view.EndingText(fsm.Ending{Cause: s.AfterAbort(r.ID)}))
		}
	}
	return errors.New("restore: none is under way")
}

// restoreText says what will happen, with times in the zone of now.
func restoreText(s *fsm.State, plan []fsm.RestorePart, now time.Time) string {
	r, what := plan[0], fmt.Sprintf("Group %d goes", plan[0].Group)
	if len(plan) > 1 {
		what = fmt.Sprintf("All %d groups go", len(plan))
	}
	lines := []string{fmt.Sprintf("%s back to %s, which is %s ago.", what, view.Time(r.To, now.Location()), now.Sub(r.To).Round(time.Second))}
	if r.Point != "" {
		lines = append(lines, fmt.Sprintf("That is the restore point %q.", r.Point))
	}
	if r.Latest {
		lines = append(lines, "That is the end of the archive. Later commits may be missing afterwards.")
	} else {
		lines = append(lines, "Later commits will be missing from all databases.")
	}
	for _, part := range plan {
		line := fmt.Sprintf("  group %d: on %s, from backup %s", part.Group, s.Name(part.Node), part.Backup.Label)
		if part.Backup.Size > 0 {
			line += ", needs " + render.SizeText(part.Backup.Size)
		}
		lines = append(lines, line)
		for _, h := range s.Groups[part.Group].Backups.Holes {
			if h.End > part.Backup.Start {
				lines = append(lines, "    It fails unless the target lies before the missing WAL segment "+h.First+".")
				break
			}
		}
	}
	return strings.Join(append(lines, "Matriarch first makes a copy beside the data, while clients keep working.", "Then clients are cut off until the copy has replaced the data, usually for a few seconds."), "\n")
}

// awaitRestore returns once all groups take writes again, and tells the time that they went back to.
func awaitRestore(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, plan []fsm.RestorePart) (to time.Time, err error) {
	live := tty.NewLive(f.Err)
	defer live.Show()
	err = admin.Poll(ctx, time.Second, func() (bool, error) {
		st, err := cl.Cluster(ctx)
		if err != nil {
			return false, nil //nolint:nilerr // the next node may answer
		}
		var tasks []progress.Task
		open := 0
		for _, part := range plan {
			g, text := st.State.Groups[part.Group], ""
			switch last := g.LastRestore; {
			case last != nil && last.ID == part.ID && !last.Succeeded():
				return false, errors.New(last.Detail)
			case last != nil && last.ID == part.ID && g.Opened():
				open, to = open+1, last.To
			case last != nil && last.ID == part.ID:
				text = "the restored data is in place; waiting for a primary"
			case g.Restore == nil || g.Restore.ID != part.ID:
				return false, errors.New("it is no longer running: 'matriarch history --all' may show why")
			case g.Restore.Ready:
				text = "the copy is complete"
			default:
				maker, err := cl.StatusOf(ctx, st.State.Nodes[g.Restore.Node])
				if tasks = append(tasks, backupTask(g.ID, maker)); err != nil {
					text = st.State.Name(g.Restore.Node) + ", which makes the copy, does not answer"
				}
			}
			if text != "" {
				tasks = append(tasks, render.Step(fmt.Sprintf("group %d", g.ID), text))
			}
		}
		live.Show(tasks...)
		return open == len(plan), nil
	})
	return to, err
}

func backupPoint(c *cli.Context, f *cmdutil.Factory) error {
	args := c.Args().Slice()
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	if err := st.State.MayNamePoint(args[0]); err != nil {
		return fmt.Errorf("backup point: %w", err)
	}
	point, err := cmdutil.CallLeader(c.Context, f, cl, func(leader fsm.Node) (fsm.Point, error) {
		return admin.CreateRestorePoint.Send(c.Context, cl, leader, args[0])
	})
	if err != nil {
		return fmt.Errorf("backup %w; no restore point was recorded", err)
	}
	return f.Done("restore point %s written at %s", point.Name, view.Time(point.At, f.Now().Location()))
}

// renderPoints shows the restore points that are not older than the oldest backup.
func renderPoints(w io.Writer, st view.Status, from time.Time) {
	s := st.State
	if s.Together() {
		fmt.Fprintln(w, "The groups go back together, and only to a restore point:")
		runs := s.PointsAfter(from)
		const shown = 5
		if len(runs) == 0 {
			fmt.Fprintln(w, "  none by the schedule yet (restore_point_every)")
		} else if more := len(runs) - shown; more > 0 {
			tty.Of(w).Linef("  from %s to %s, with gaps", render.Time(runs[0].From), render.Time(runs[more-1].To))
			runs = runs[more:]
		}
		for _, r := range runs {
			tty.Of(w).Linef("  every %s from %s to %s", r.Every, render.Time(r.From), render.Time(r.To))
		}
	}
	if st.NoPoint != "" {
		tty.Of(w).Linef("The last scheduled restore point was skipped: %s", st.NoPoint)
	}
	for _, p := range s.NamedPoints {
		if !p.From.Before(from) {
			tty.Of(w).Linef("Restore point %s: %s", p.Name, render.Time(p.At))
		}
	}
}
