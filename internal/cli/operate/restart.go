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
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
)

func restartCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "restart", Usage: "restart PostgreSQL; sessions on a restarted server end", Category: "Change",
		Description: "Standbys restart one by one, each only after the one before streams again; then the primary, " +
			"while clients wait as in a switchover.\n" +
			"Example:\n   matriarch restart --group 1\n   matriarch restart --group 1 --node work1-2\n" +
			"   matriarch restart --all --pending\n   matriarch restart --group 1 --role primary --at 03:00",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("the group"),
			&cli.StringFlag{Name: "node", Usage: "only this `NODE`"},
			&cli.BoolFlag{Name: "all", Usage: "the whole cluster, standbys first"},
			&cli.BoolFlag{Name: "pending", Usage: "only where a setting waits for a restart"},
			&cli.StringFlag{Name: "role", Usage: "only servers that are `primary` or standby"},
			&cli.StringFlag{
				Name: "older-than", Usage: "only servers that run a `VERSION` of PostgreSQL before this " +
					"one, as after an upgrade of its package",
			},
			&cli.StringFlag{
				Name: "at", Usage: "restart the primary at this `TIME`, as 2026-03-01T03:00:00Z or " +
					"03:00 (today or tomorrow, local time)",
			},
			&cli.BoolFlag{Name: "cancel", Usage: "drop a restart that is planned"},
			&cli.BoolFlag{
				Name:  "force",
				Usage: "end blocking transactions, and continue although another server did not start",
			},
			&cli.DurationFlag{Name: "wait", Usage: "how long one server may take", Value: 3 * time.Minute},
			cmdutil.YesFlag(),
		},
		Before: func(c *cli.Context) error {
			if c.NArg() == 1 {
				return cmdutil.Usagef("to restart one node use --node %s", c.Args().First())
			}
			return nil
		},
		Action: func(c *cli.Context) error {
			if c.Bool("all") && (c.IsSet("group") || c.IsSet("node")) {
				return cmdutil.Usagef("--all means every group: leave --group and --node out")
			}
			if c.Bool("cancel") {
				return runOnGroup(c, f, cancelOperation)
			}
			return f.RunProcedure(c.Context, func(r *ops.Runner, st view.Status) error { return restart(c, f, r, st) })
		},
	}
}

func restart(c *cli.Context, f *cmdutil.Factory, r *ops.Runner, st view.Status) error {
	o, err := parseRestart(c, f, st)
	if err != nil {
		return err
	}
	plan, err := r.PlanRestart(c.Context, st.State, o)
	switch {
	case errors.Is(err, ops.ErrStandbyScheduled):
		return cmdutil.Usagef("--at is for primaries, whose clients wait: restart the standbys now (--role standby), "+
			"and then --role primary --at %s", c.String("at"))
	case err != nil:
		return err
	case len(plan.Servers) == 0:
		return f.Done("nothing to restart")
	}
	when, effect := "", "Sessions on a standby end. Commits wait while no other synchronous standby runs."
	if !o.At.IsZero() {
		when = ", at " + render.Time(o.At)
	}
	for _, n := range plan.Servers {
		if g := st.State.Groups[n.Group]; g.Lease.Holder == n.ID {
			effect = pauseText(st.State, g, fsm.Restart, o.Force)
		}
	}
	order := strings.Join(plan.Order(), ", then ")
	if err := r.Confirm(fmt.Sprintf("PostgreSQL restarts on %s%s.\n%s", order, when, effect)); err != nil {
		return err
	}
	ctx, stop := cmdutil.CancelOnInterrupt(c.Context)
	defer stop()
	return plan.Run(ctx)
}

func parseRestart(c *cli.Context, f *cmdutil.Factory, st view.Status) (ops.RestartOptions, error) {
	role, group := c.String("role"), cmdutil.Group(c)
	n, err := cmdutil.FindOptionalServer(st.State, c.String("node"))
	o := ops.RestartOptions{
		Groups: st.State.GroupIDs(), Node: n.ID, SkipPrimaries: role == "standby", SkipStandbys: role == "primary",
		OnlyPending: c.Bool("pending"), Force: c.Bool("force"), Timeout: c.Duration("wait"),
		OnStep: printer{f}.printStep, OnPrimary: printer{f}.printOperation, OnStandby: f.PrintRestart,
	}
	switch {
	case err != nil:
		return o, err
	case role != "" && !o.SkipPrimaries && !o.SkipStandbys:
		return o, cmdutil.Usagef("--role %s: primary or standby", role)
	case n.ID != "" && group != nil && n.Group != *group:
		return o, fmt.Errorf("%s belongs to group %d", n.Name, n.Group)
	case n.ID != "":
		o.Groups = []fsm.GroupID{n.Group}
	case !c.Bool("all"):
		g, err := cmdutil.FindGroup(st, group)
		if err != nil {
			return o, err
		}
		o.Groups = []fsm.GroupID{g.ID}
	}
	if v := c.String("older-than"); v != "" {
		if o.OlderThan, err = pgconf.ParseVersion(v); err != nil {
			return o, cmdutil.Usagef("--older-than %q is not a version: write for instance 15.18", v)
		}
	}
	o.At, err = parseSchedule(c.String("at"), f.Now())
	return o, err
}
