// Package host has the commands that create, run, recover and remove the node on this host.
package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Irreversible names the commands and subcommands of this family whose effect no other command undoes.
var Irreversible = []string{"recover", "restore", "uninstall"}

// Commands returns the commands of this family.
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
