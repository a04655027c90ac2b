package operate

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
)

func restartCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "restart", Usage: "restart PostgreSQL, which terminates direct sessions",
		Description: "Standbys restart one at a time, each after the previous one is streaming again. Then the " +
			"primary restarts, and writes pause as in a switchover.\nExample:\n   matriarch restart\n   " +
			"matriarch restart --node db2\n   matriarch restart --all --pending\n   matriarch restart " +
			"--role primary --at 03:00\nWith Citus:\n   matriarch restart --group 1",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("with Citus, the group `G`"),
			cmdutil.StringFlag("node", "restart only this `NODE`"),
			cmdutil.BoolFlag("all", "restart the whole cluster, standbys first"),
			cmdutil.BoolFlag("pending", "restart only servers with a parameter change that is pending a restart"),
			cmdutil.StringFlag("role", "restart only servers with this `ROLE`: primary or standby"),
			cmdutil.StringFlag("older-than",
				"restart only servers that run a PostgreSQL older than this `VERSION`, as after a package upgrade"),
			cmdutil.StringFlag("at",
				"restart the primary at this `TIME`, as 2026-03-01T03:00:00Z or 03:00 (today or tomorrow, local time)"),
			cmdutil.BoolFlag("cancel", "cancel a scheduled restart, or abort a running one before the primary stops"),
			cmdutil.BoolFlag("force", "terminate blocking transactions, and continue even if another server failed "+
				"to start, or no standby has started with new parameters"),
			waitMovesFlag(),
			cmdutil.DurationFlag("wait", "how long to wait for each server without progress", 3*time.Minute),
		},
		Before: func(c *cli.Context) error {
			if c.NArg() == 1 {
				return cmdutil.Usagef("to restart one node use --node %s", c.Args().First())
			}
			return nil
		},
		Action: f.CheckedAction(func(c *cli.Context) error {
			if c.Bool("all") && (c.IsSet("group") || c.IsSet("node")) {
				return cmdutil.Usagef("--all cannot be combined with --group or --node")
			}
			return nil
		}, restart),
	}
}

func restart(c *cli.Context, f *cmdutil.Factory, st view.Status, flagErr error) error {
	if c.Bool("cancel") {
		if flagErr != nil {
			return flagErr
		}
		return cancelOperation(c, f, st)
	}
	o, parseErr := parseRestart(c, f, st)
	plan, err := f.Ops.PlanRestart(c.Context, st.State, o)
	if errors.Is(err, ops.ErrStandbyScheduled) {
		err = cmdutil.Usagef("--at applies only to primaries:"+
			"\nHINT: restart the standbys now with --role standby, then use --role primary --at %s", c.String("at"))
	}
	if err := errlist.Join(flagErr, parseErr, err); err != nil {
		return err
	}
	if len(plan.Servers) == 0 {
		return f.Done("nothing to restart")
	}
	if f.DryRun {
		if err := checkMayOperate(c.Context, f, plan.Servers...); err != nil {
			return err
		}
	}
	when, effect := "", "Sessions on a standby are terminated, unless a gateway with --ca moves them. Commits wait "+
		"while no other synchronous standby is running."
	if !o.At.IsZero() {
		when = ", at " + render.Time(o.At)
	}
	var sessions strings.Builder
	for _, n := range plan.Servers {
		if g := st.State.Groups[n.Group]; g.Lease.Holder == n.ID {
			effect = describeClientPause(st.State, g, fsm.Restart, o.Force)
			warnOfSchedule(f, st.State, g)
			if o.At.IsZero() {
				sessions.WriteString(f.Ops.DescribeSessionsToEnd(c.Context, st.State, g.ID))
			}
		}
	}
	effect += sessions.String()
	order := strings.Join(plan.ServerNames(), ", then ")
	if err := f.Ops.Confirm(fmt.Sprintf("PostgreSQL will restart on %s%s.\n%s", order, when, effect)); err != nil {
		return err
	}
	return plan.Run(f.CancelOnInterrupt(c.Context))
}

// parseRestart converts the flags to options. If it returns an error, the options omit the invalid flags, so that the
// cluster can still be checked. They select no group if the node or the group is invalid.
func parseRestart(c *cli.Context, f *cmdutil.Factory, st view.Status) (ops.RestartOptions, error) {
	role, group := c.String("role"), cmdutil.Group(c)
	n, err := cmdutil.FindOptionalServer(st.State, c.String("node"))
	printer := operationPrinter{f, st.State, fsm.Restart}
	o := ops.RestartOptions{
		Node: n.ID, SkipPrimaries: role == "standby", SkipStandbys: role == "primary",
		OnlyPending: c.Bool("pending"), Force: c.Bool("force"), Timeout: c.Duration("wait"),
		WaitMoves: c.Duration("wait-moves"), OnStep: printer.printStep, OnStandby: f.PrintRestart,
		OnPrimary: func(g fsm.GroupID, op fsm.Operation) { printer.printOperation(c.Context, g, op) },
	}
	errs := []error{err}
	if role != "" && !o.SkipPrimaries && !o.SkipStandbys {
		errs = append(errs, cmdutil.Usagef("invalid --role %s:\nHINT: use primary or standby", role))
	}
	switch {
	case err != nil && group == nil: // Without a valid node or --group, there is no group to check.
	case n.ID != "" && group != nil && n.Group != *group:
		errs = append(errs, fmt.Errorf("node %s belongs to group %d", n.Name, n.Group))
	case n.ID != "":
		o.Groups = []fsm.GroupID{n.Group}
	case group == nil && c.Bool("all"):
		o.Groups = st.State.GroupIDs()
	default:
		g, groupErr := cmdutil.FindGroup(c, st)
		errs = append(errs, groupErr)
		if err == nil && groupErr == nil {
			o.Groups = []fsm.GroupID{g.ID}
		}
	}
	if v := c.String("older-than"); v != "" {
		o.OlderThan, err = pgformat.ParseVersion(v)
		if err != nil {
			errs = append(errs, cmdutil.Usagef("--older-than %q is not a PostgreSQL version, such as 15.18", v))
		}
	}
	o.At, err = ops.ParseSchedule(c.String("at"), f.Now())
	return o, errlist.Join(append(errs, err)...)
}
