// Package citus has the commands that show the Citus metadata, move shards, and retire worker groups.
package citus

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// IrreversibleCommands names this package's commands and subcommands that cannot be undone. They are never suggested as
// the correction of a mistyped command.
var IrreversibleCommands = []string{"remove-group"}

// Commands returns the top-level command "citus".
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{citusCommand(f)}
}
