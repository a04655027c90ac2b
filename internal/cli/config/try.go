package config

import (
	"errors"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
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
		Action: f.CheckedAction(checkTryFlags, runTry),
	}
}

func checkTryFlags(c *cli.Context) error {
	set, err := parseAssignments(c)
	if c.Bool("end") == (len(set) > 0 || err != nil) {
		return errlist.Join(err, cmdutil.Usagef("specify either -p NAME=VALUE or --end"))
	}
	return err
}

func runTry(c *cli.Context, f *cmdutil.Factory, st view.Status, flagErr error) error {
	set, _ := parseAssignments(c) // The error is part of flagErr.
	o := readParameterOptions(c, f)
	trial := ops.TrialOptions{
		Values: set, For: c.Duration("for"), Timeout: c.Duration("wait"),
		DryRun: o.DryRun, OnChange: o.OnChange, OnRestart: f.PrintRestart,
	}
	n, err := cmdutil.FindServer(st.State, c.String("node"))
	if err := errlist.Join(flagErr, err); err != nil {
		return errlist.Join(err, trial.Validate())
	}
	if c.Bool("end") {
		return f.Ops.EndTrial(c.Context, st, n, o)
	}
	err = f.Ops.BeginTrial(c.Context, st, n, trial)
	if errors.Is(err, ops.ErrEmptyTrial) {
		return cmdutil.Usagef("%v:\nHINT: use --end to end the trial", err)
	}
	return err
}
