package cmdutil

import (
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// Action returns an action that calls run with the Factory.
func (f *Factory) Action(run func(*cli.Context, *Factory) error) cli.ActionFunc {
	return func(c *cli.Context) error { return run(c, f) }
}

// ClusterCommand is the body of a command that starts from the result of LeaderStatus.
type ClusterCommand func(*cli.Context, *Factory, view.Status) error

// ClusterAction returns an action that connects, reads the cluster's status and calls run.
func (f *Factory) ClusterAction(run ClusterCommand) cli.ActionFunc {
	return func(c *cli.Context) error {
		st, err := f.LeaderStatus(c.Context)
		if err != nil {
			return err
		}
		return run(c, f, st)
	}
}

// ProcedureAction is ClusterAction for a command that runs a procedure of ops. It applies NameError to the result.
func (f *Factory) ProcedureAction(run ClusterCommand) cli.ActionFunc {
	return f.ClusterAction(func(c *cli.Context, f *Factory, st view.Status) error { return f.NameError(run(c, f, st)) })
}

// NewRunner returns an ops.Runner that asks and reports on standard error. Most commands use f.Ops instead.
func (f *Factory) NewRunner(cl Client) *ops.Runner {
	return &ops.Runner{
		Client: cl, By: Operator(), Now: f.Now, Progress: tty.NewLive(f.Err).Show,
		Confirm: func(question string) error { return f.Confirm("yes", question) },
		Notify:  func(message string) { tty.Of(f.Err).Linef("%s", message) },
	}
}

// RunProcedure is ProcedureAction for a command that has work to do before it connects.
func (f *Factory) RunProcedure(ctx context.Context, run func(view.Status) error) error {
	st, err := f.LeaderStatus(ctx)
	if err != nil {
		return err
	}
	return f.NameError(run(st))
}

// NameError puts the command's name before an error of a procedure, unless the error needs none.
func (f *Factory) NameError(err error) error {
	name := strings.TrimPrefix(f.CommandPath, "matriarch ")
	switch {
	case err == nil, ops.IsError[usageError](err), ops.IsError[unconfirmedError](err),
		ops.IsError[*ops.AbortedError](err):
		return err
	case ops.IsError[ops.OptionError](err):
		return usageError{err}
	case ops.IsError[*ops.RefusedError](err):
		return fmt.Errorf("%s refused: %w", name, err)
	}
	return fmt.Errorf("%s: %w", name, err)
}
