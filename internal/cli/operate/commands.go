// Package operate has the commands that change the roles, members and replication slots of a running cluster.
package operate

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// IrreversibleCommands names this package's commands and subcommands that cannot be undone. They are never suggested as
// the correction of a mistyped command.
var IrreversibleCommands = []string{"remove", "leave", "reinit", "failover", "begin", "end", "drop", "reset", "finish"}

// Commands returns the top-level commands that change the roles, members and replication slots of a running cluster.
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		failoverCommand(f),
		leaveCommand(f),
		maintenanceCommand(f),
		reinitCommand(f),
		reloadCommand(f),
		removeCommand(f),
		restartCommand(f),
		slotsCommand(f),
		switchoverCommand(f),
		transferLeaderCommand(f),
		upgradeCommand(f),
	}
}
