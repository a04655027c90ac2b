package config

import (
	"errors"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/view"
)

func tryCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "try", Usage: "try PostgreSQL's parameters on one standby for a while",
		Description: "The standby restarts if a value needs it, and again when the time is over. Until then it " +
			"takes over only after the others. 'config set' keeps a value permanently.\nExample:\n" +
			"   matriarch config try -p shared_buffers=8GB --node work1-2 --for 2h\n" +
			"   matriarch config try --end --node work1-2",
		Flags: []cli.Flag{
			parameterFlag(),
			&cli.StringFlag{Name: "node", Usage: "the standby's `NODE`", Required: true},
			cmdutil.DurationFlag("for", "for this `TIME`", 2*time.Hour),
			cmdutil.BoolFlag("end", "end the trial now"),
			cmdutil.DurationFlag("wait", "`TIME` that the restart may take", 3*time.Minute),
		},
		Action: f.Action(runTry),
	}
}

func runTry(c *cli.Context, f *cmdutil.Factory) error {
	set, err := parseAssignments(c)
	switch {
	case err != nil:
		return err
	case c.Bool("end") == (len(set) > 0):
		return cmdutil.Usagef("write -p NAME=VALUE, or --end")
	}
	o := readParameterOptions(c, f)
	return f.RunProcedure(c.Context, func(st view.Status) error {
		n, err := cmdutil.FindServer(st.State, c.String("node"))
		if err != nil {
			return err
		}
		if c.Bool("end") {
			return f.Ops.EndTrial(c.Context, st, n, o)
		}
		err = f.Ops.BeginTrial(c.Context, st, n, ops.TrialOptions{
			Values: set, For: c.Duration("for"), Timeout: c.Duration("wait"),
			DryRun: o.DryRun, OnChange: o.OnChange, OnRestart: f.PrintRestart,
		})
		if errors.Is(err, ops.ErrEmptyTrial) {
			return cmdutil.Usagef("%v: --end ends the trial", err)
		}
		return err
	})
}
