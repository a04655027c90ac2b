package cmdutil

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/ops"
	"matriarch/internal/util/tty"
	"matriarch/internal/util/usage"
	"matriarch/internal/view"
)

// Action returns an action that calls run with the Factory.
func (f *Factory) Action(run func(*cli.Context, *Factory) error) cli.ActionFunc {
	return func(c *cli.Context) error { return run(c, f) }
}

// ClusterCommand is the body of a CLI command that needs the cluster's status. The status comes from the Raft leader,
// if there is one.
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

// ProcedureAction returns the CLI action for a command that runs a multi-step procedure, such as a switchover. The
// action connects, reads the cluster's status and calls run. It prefixes an error from run with the command's name.
func (f *Factory) ProcedureAction(run ClusterCommand) cli.ActionFunc {
	return f.ClusterAction(func(c *cli.Context, f *Factory, st view.Status) error {
		return f.WrapOpsError(run(c, f, st))
	})
}

// CheckedAction is ProcedureAction for a command that can check some flags without the cluster. It passes the error of
// checkFlags to run, which must return that error together with its own objections. If the cluster does not answer,
// the action returns the error of checkFlags alone, if there is one.
func (f *Factory) CheckedAction(
	checkFlags func(*cli.Context) error, run func(c *cli.Context, f *Factory, st view.Status, flagErr error) error,
) cli.ActionFunc {
	return func(c *cli.Context) error {
		flagErr := checkFlags(c)
		st, err := f.LeaderStatus(c.Context)
		if err != nil {
			return cmp.Or(f.WrapOpsError(flagErr), err)
		}
		return f.WrapOpsError(run(c, f, st, flagErr))
	}
}

// NewRunner returns an ops.Runner, which carries out procedures such as a switchover through the client cl. The Runner
// prints its prompts and progress to standard error. Most commands use f.Ops, the Runner that Connect creates.
func (f *Factory) NewRunner(cl Client) *ops.Runner {
	return &ops.Runner{
		Client: cl, By: Operator(), Now: f.Now, Progress: tty.NewLive(f.Err).Show,
		Confirm: func(question string) error { return f.Confirm("yes", question) },
		Notify:  func(message string) { tty.Of(f.Err).Linef("%s", message) },
	}
}

// RunProcedure connects, reads the cluster's status and calls run. It prefixes an error from run with the command's
// name. It is for commands that have work to do before they connect.
func (f *Factory) RunProcedure(ctx context.Context, run func(view.Status) error) error {
	st, err := f.LeaderStatus(ctx)
	if err != nil {
		return err
	}
	return f.WrapOpsError(run(st))
}

// WrapOpsError prepares an error from package ops for display, according to its type. An ops.OptionError becomes a
// usage error, a refusal starts with "COMMAND refused", and other errors go through AddCommandName. It does not change
// nil, a usage error, a declined confirmation or an ops.AbortedError.
func (f *Factory) WrapOpsError(err error) error {
	switch {
	case err == nil, ops.IsError[usage.Error](err), ops.IsError[unconfirmedError](err),
		ops.IsError[*ops.AbortedError](err):
		return err
	case ops.IsError[ops.OptionError](err):
		return usage.Error{Err: err}
	case ops.IsError[*ops.RefusedError](err):
		return fmt.Errorf("%s refused: %w", f.Command, err)
	}
	return f.AddCommandName(err)
}

// AddCommandName prefixes an error with the command's name. It omits the prefix if the error already names the action,
// as "could not drain group 2" does for "citus drain".
func (f *Factory) AddCommandName(err error) error {
	action, _, _ := strings.Cut(f.Command[strings.LastIndex(f.Command, " ")+1:], "-")
	starts := []string{f.Command + ":", action + " ", "could not " + action + " ", "cannot " + action + " "}
	for _, start := range starts {
		if strings.HasPrefix(err.Error(), start) {
			return err
		}
	}
	return fmt.Errorf("%s: %w", f.Command, err)
}
