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
	// ReadOnly commands change nothing.
	ReadOnly Effect = iota + 1
	// Internal commands are run by Matriarch, PostgreSQL, systemd or the package build. The help does not list them.
	Internal
	// Changing commands change something or write a file, and accept --yes.
	Changing
	// Disruptive commands may interrupt clients or destroy something, and also accept --dry-run.
	Disruptive
	// Dangerous commands may lose data or access, or leave the cluster without failover. They are never suggested as
	// the correction of a mistyped command.
	Dangerous
)

// Effects maps the names of commands, such as "slots drop", to their effects.
type Effects map[string]Effect

// Apply adds the flags that a command with the effect e needs: --yes if it changes anything, and also --dry-run if it
// is disruptive. A flag that the command already defines is kept. Apply also hides an internal command from the help.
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

// exitAfterDryRun is not a failure. It is returned as an error so that the command stops before its first change, and
// the program then exits with code 0.
const exitAfterDryRun ExitCode = 0

// errSubmitInDryRun protects the cluster from a command that overlooks --dry-run.
var errSubmitInDryRun = errors.New("internal error: a dry run tried to change the cluster state; nothing was changed")

// StopIfDryRun ends the running command if --dry-run was given, by returning an error that the caller must return in
// turn. Without that flag it returns nil.
//
// In a dry run it checks that the user is permitted to submit the Raft commands, and that the state machine would
// accept them. If a check fails, the error gives the reason. Otherwise StopIfDryRun prints description, and returns
// exitAfterDryRun.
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
	return exitAfterDryRun
}

// ConfirmChange is Confirm for a change that consists of Raft commands. It returns nil if the caller may go on to
// submit them. With --dry-run it calls StopIfDryRun instead, which checks the commands.
func (f *Factory) ConfirmChange(ctx context.Context, question string, commands ...fsm.Command) error {
	if f.DryRun {
		return f.StopIfDryRun(ctx, question, commands...)
	}
	return f.Confirm("yes", question)
}
