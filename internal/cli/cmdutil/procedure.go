package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// Runner returns the ops.Runner of a command. It asks and reports on standard error.
func (f *Factory) Runner(cl Client) *ops.Runner {
	return &ops.Runner{
		Client: cl, By: Operator(), Now: f.Now, Progress: tty.NewLive(f.Err).Show,
		Confirm: func(question string) error { return f.Confirm("yes", question) },
		Notify:  func(message string) { tty.Of(f.Err).Linef("%s", message) },
	}
}

// RunProcedure calls run with a Runner and the cluster's status, and applies NameError to the result.
func (f *Factory) RunProcedure(ctx context.Context, run func(*ops.Runner, view.Status) error) error {
	cl, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	return f.NameError(run(f.Runner(cl), st))
}

// NameError puts the command's name before an error of a procedure, unless the error needs none.
func (f *Factory) NameError(err error) error {
	name := strings.TrimPrefix(f.CommandPath, "matriarch ")
	switch {
	case err == nil, is[usageError](err), is[unconfirmedError](err), is[*ops.AbortedError](err):
		return err
	case is[*ops.RefusedError](err):
		return fmt.Errorf("%s refused: %w", name, err)
	}
	return fmt.Errorf("%s: %w", name, err)
}

func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// WarnOfUnloggedTables names the unlogged tables that a group is about to lose. The warning is not part of a question,
// so that it also appears with --yes and --dry-run.
func WarnOfUnloggedTables(ctx context.Context, r *ops.Runner, st view.Status, id fsm.GroupID) {
	if warning := r.UnloggedWarning(ctx, st, id); warning != "" {
		r.Notify("Warning: " + warning)
	}
}

// PrintRestart prints the result of a standby's restart.
func (f *Factory) PrintRestart(res ops.StandbyRestart) {
	if n := res.Node; res.HeldBack == "" {
		_ = f.Done("restarted %s, a standby of group %d, in %d ms", n.Name, n.Group, res.Took.Milliseconds())
	} else {
		_ = f.Done("%s keeps its higher limits, as %s; once it has caught up, run 'matriarch restart --all --pending'",
			n.Name, res.HeldBack)
	}
}
