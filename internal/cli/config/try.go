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
		Name: "try", Usage: "try PostgreSQL parameters on one standby for a limited time",
		Description: "If a parameter requires a restart, the standby restarts now and again when the trial ends. " +
			"During the trial it is the last choice for promotion. To keep a value permanently, use 'config set'.\n" +
			"Example:\n   matriarch config try -p shared_buffers=8GB --node work1-2 --for 2h\n" +
			"   matriarch config try --end --node work1-2",
		Flags: []cli.Flag{
			parameterFlag(),
			&cli.StringFlag{Name: "node", Usage: "the standby `NODE` on which to try the parameters", Required: true},
			cmdutil.DurationFlag("for", "end the trial after this `TIME`", 2*time.Hour),
			cmdutil.BoolFlag("end", "end the trial now"),
			cmdutil.DurationFlag("wait", "maximum `TIME` to wait for the restart", 3*time.Minute),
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
		return cmdutil.Usagef("specify either -p NAME=VALUE or --end")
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
			return cmdutil.Usagef("%v: use --end to end the trial", err)
		}
		return err
	})
}
