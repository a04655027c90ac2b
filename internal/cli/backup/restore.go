package backup

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/backup/backupops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

func restoreCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "restore", Usage: "restore the cluster to an earlier point in time",
		Description: "The backup is restored next to the data directory while clients keep working. Then " +
			"the servers stop, the restored copy replaces the data directory on one node, and " +
			"the other nodes are cloned from that node.\n" +
			"On each host the old data directory is renamed, not deleted.\n" +
			"Example:\n" +
			"   matriarch restore --to '2026-12-21 02:10' --dry-run\n" +
			"   matriarch restore --to before-migration\n" +
			"   matriarch restore --to latest",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("with Citus, the group `G`; a cluster of several groups can only be restored as a whole"),
			cmdutil.StringFlag("to",
				"restore to `TARGET`: a time (2026-12-21 02:10:30, optionally with a zone such as +01, "+
					"CET or Europe/Paris), the name of a restore point, or latest"),
			cmdutil.BoolFlag("abort", "cancel a running restore and keep the current data"),
		},
		Action: f.CheckedAction(func(c *cli.Context) error {
			if c.Bool("abort") && c.IsSet("to") {
				return cmdutil.Usagef("--abort and --to cannot be used together")
			}
			return nil
		}, restore),
	}
}

func restore(c *cli.Context, f *cmdutil.Factory, st view.Status, flagErr error) error {
	if c.Bool("abort") {
		return abortRestore(c, f, st, flagErr)
	}
	o := backupops.RestoreOptions{All: !c.IsSet("group") && st.State.Cluster.Settings.Citus}
	var groupErr error
	if !o.All {
		var g fsm.Group
		g, groupErr = cmdutil.FindGroup(c, st)
		o.Group = g.ID
	}
	var timeErr error
	if to := c.String("to"); to != "" && unicode.IsLetter(rune(to[0])) {
		o.Point = to
	} else {
		o.Time, timeErr = ops.ParsePastTime(to, f.Now())
	}
	if timeErr != nil {
		o.Point, o.Time = fsm.Latest, time.Time{} // This target finds the objections that apply to every target.
	}
	if groupErr != nil || !c.IsSet("to") {
		return errlist.Join(groupErr, timeErr)
	}
	plan, err := backupops.PlanRestore(c.Context, f.Ops, st, o)
	if err := errlist.Join(timeErr, err); err != nil {
		if former := view.DescribeFormerBackups(st.State); former != "" {
			f.Note(former)
		}
		return err
	}
	for _, part := range plan.Parts {
		f.WarnOfUnloggedTables(c.Context, st, part.Group)
		f.WarnOfSlotLoss(st.State, part.Group, st.State.Groups[part.Group].ListLogicalSlots())
	}
	text := describeRestore(st.State, plan.Parts, f.Now())
	if c.Bool("dry-run") {
		return f.Done("%s\nNothing was changed.", text)
	}
	if err := f.Confirm("restore", text); err != nil {
		return err
	}
	performed, err := plan.Run(f.CancelOnInterrupt(c.Context))
	if err != nil {
		return err
	}
	to := view.ExactTime(performed.To, f.Now().Location())
	if performed.Point != "" {
		to = fmt.Sprintf("a point between %s and %s", render.Time(performed.Since), render.Time(performed.To))
	}
	return f.Done("restored to %s; the old data directory was renamed on each host:"+
		"\nHINT: 'matriarch status NODE' shows its path; take a new backup with 'matriarch backup create'", to)
}

func abortRestore(c *cli.Context, f *cmdutil.Factory, st view.Status, flagErr error) error {
	groups := st.State.GroupIDs()
	if g := cmdutil.Group(c); g != nil {
		groups = []fsm.GroupID{*g}
	}
	_, err := cmdutil.ViewGroup(st, cmdutil.Group(c))
	isRestoring := func(g fsm.GroupID) bool { return st.State.Groups[g].Restore != nil }
	if err == nil && !slices.ContainsFunc(groups, isRestoring) {
		err = backupops.ErrNoRestore
	}
	if err := errlist.Join(flagErr, err); err != nil {
		return err
	}
	for _, g := range groups {
		if running := st.State.Groups[g].Restore; running != nil && f.DryRun {
			abort := fsm.RestoreMove{Group: g, ID: running.ID, Failed: fsm.ReasonRestoreAborted.With(f.Ops.By)}
			return f.StopIfDryRun(c.Context, "The running restore is aborted.", abort)
		}
	}
	id, err := backupops.AbortRestore(c.Context, f.Ops, st.State, groups)
	if err != nil {
		return err
	}
	return f.Done("%s", view.EndingText(fsm.Ending{Cause: st.State.EffectOfAbort(id)}))
}

// describeRestore describes a planned point-in-time restore for the confirmation prompt. Times are shown in the
// location of the argument now.
func describeRestore(s *fsm.State, plan []fsm.RestorePart, now time.Time) string {
	r, what := plan[0], s.Label(plan[0].Group).Title()
	if len(plan) > 1 {
		what = fmt.Sprintf("All %d groups", len(plan))
	}
	lines := []string{
		fmt.Sprintf("%s will be restored to %s, which is %s ago.", what, view.ExactTime(r.To, now.Location()),
			fsm.FormatDuration(now.Sub(r.To).Round(time.Second))),
	}
	if r.Point != "" {
		lines = append(lines, fmt.Sprintf("The target is the restore point %q. Commits after %s may be missing.",
			r.Point, view.ExactTime(r.Since, now.Location())))
	}
	if r.Latest {
		lines = append(lines, "The target is the end of the WAL archive. Commits that are not archived will be "+
			"missing.")
	} else {
		lines = append(lines, "Later commits will be missing from all databases.")
	}
	for _, part := range plan {
		line := fmt.Sprintf("  %son %s, from backup %s", s.Label(part.Group).Prefix(), s.Name(part.Node),
			part.Backup.Label)
		if part.Backup.Size > 0 {
			line += ", needs " + progress.Size(part.Backup.Size)
		}
		lines = append(lines, line)
		for _, h := range s.Groups[part.Group].Backups.Gaps {
			if h.End > part.Backup.Start {
				lines = append(lines, "    The restore will fail unless the target is before the missing WAL "+
					"segment "+h.First+".")
				break
			}
		}
	}
	return strings.Join(append(lines, "Matriarch first restores the backup next to the data directory, "+
		"while clients keep working.",
		"Clients are then disconnected while the data directory is replaced, usually for a few seconds."), "\n")
}
