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
		failoverVerb(f),
		leaveVerb(f),
		maintenanceVerb(f),
		reinitVerb(f),
		reloadCommand(f),
		removeVerb(f),
		restartVerb(f),
		slotsCommand(f),
		switchoverVerb(f),
		transferLeaderCommand(f),
		upgradeCommand(f),
	}
}
