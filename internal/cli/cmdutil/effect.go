package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
)

// Effect classifies a command by what it does to the cluster or the host. The effect determines the command's common
// flags. The zero value means that the command is not classified.
type Effect int

// These are the effects of commands. Each effect after Changing includes the effects before it.
const (
	// ReadOnly commands change nothing. They may write a file that the operator asks for.
	ReadOnly Effect = iota + 1
	// Internal commands are run by Matriarch, PostgreSQL, systemd or the package build. The help does not list them.
	Internal
	// Changing commands change something, and accept --yes.
	Changing
	// Disruptive commands may interrupt clients or destroy something, and also accept --dry-run.
	Disruptive
	// Irreversible commands cannot be undone. They are never suggested as the correction of a mistyped command.
	Irreversible
)

// Effects maps the names of commands, such as "slots drop", to their effects.
type Effects map[string]Effect

// Apply adds the flags that e requires to a command, and hides an internal command. A command may define such a flag
// itself, to give it a more specific help text.
func (e Effect) Apply(command *cli.Command) {
	add := func(flag *cli.BoolFlag) {
		if !slices.ContainsFunc(command.Flags, func(own cli.Flag) bool { return own.Names()[0] == flag.Name }) {
			command.Flags = append(slices.Clip(command.Flags), flag)
		}
	}
	if e >= Disruptive {
		add(&cli.BoolFlag{Name: "dry-run", Usage: "run the checks and show what would happen, but change nothing"})
	}
	if e >= Changing {
		add(&cli.BoolFlag{Name: "yes", Aliases: []string{"y"}, Usage: "do not ask for confirmation"})
	}
	command.Hidden = e == Internal
}

// errDryRunDone ends a command with exit code 0 after a successful dry run.
const errDryRunDone ExitCode = 0

// errSubmitInDryRun protects the cluster from a command that overlooks --dry-run.
var errSubmitInDryRun = errors.New("internal error: a dry run tried to change the cluster state; nothing was changed")

// StopIfDryRun returns nil without --dry-run. With --dry-run it always returns an error, which the caller must return.
// If the operator may not submit one of the Raft commands, or the state machine would refuse it, the error gives the
// reason. Otherwise StopIfDryRun prints description, and the error makes the program exit with code 0.
func (f *Factory) StopIfDryRun(ctx context.Context, description string, commands ...fsm.Command) error {
	if !f.DryRun {
		return nil
	}
	if len(commands) > 0 {
		st, err := f.LeaderStatus(ctx)
		if err == nil {
			err = f.Ops.CheckCommands(ctx, st, commands...)
		}
		if err != nil {
			return err
		}
	}
	return f.endDryRun(description)
}

func (f *Factory) endDryRun(description string) error {
	if err := f.Done("Dry run: nothing was changed. Without --dry-run:\n%s", description); err != nil {
		return fmt.Errorf("could not print the result of the dry run: %w", err)
	}
	return errDryRunDone
}

// ConfirmSubmit asks the operator to confirm a change that the Raft commands will make. With --dry-run it behaves like
// StopIfDryRun instead.
func (f *Factory) ConfirmSubmit(ctx context.Context, question string, commands ...fsm.Command) error {
	if f.DryRun {
		return f.StopIfDryRun(ctx, question, commands...)
	}
	return f.Confirm("yes", question)
}
