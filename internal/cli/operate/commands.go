// Package operate has the commands that change the roles, members and replication slots of a running cluster.
package operate

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Irreversible names the commands and subcommands of this family whose effect no other command undoes.
var Irreversible = []string{"remove", "leave", "reinit", "failover", "begin", "end", "drop", "reset", "finish"}

// Commands returns the commands of this family.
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
