// Package host has the commands that create, run, recover and remove the node on this host.
package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// IrreversibleCommands names this package's commands and subcommands that cannot be undone. They are never suggested as
// the correction of a mistyped command.
var IrreversibleCommands = []string{"recover", "restore", "uninstall"}

// Commands returns the top-level commands that create, run, recover and remove the node on this host.
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		bootstrapCommand(f),
		joinCommand(f),
		recoverCommand(f),
		runCommand(f),
		sentinelCommand(),
		snapshotCommand(f),
		stopCommand(),
		uninstallCommand(f),
		walCommand(f),
	}
}
