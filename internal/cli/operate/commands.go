// Package operate has the commands that change the roles, members and replication slots of a running cluster.
package operate

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Effects classifies the commands of this package.
var Effects = cmdutil.Effects{
	"failover":           cmdutil.Dangerous,
	"leave":              cmdutil.Dangerous,
	"maintenance begin":  cmdutil.Dangerous,
	"maintenance end":    cmdutil.Dangerous,
	"maintenance status": cmdutil.ReadOnly,
	"reinit":             cmdutil.Dangerous,
	"reload":             cmdutil.Disruptive,
	"remove":             cmdutil.Dangerous,
	"restart":            cmdutil.Disruptive,
	"site failover":      cmdutil.Dangerous,
	"site resume":        cmdutil.Dangerous,
	"site status":        cmdutil.ReadOnly,
	"site switchover":    cmdutil.Disruptive,
	"slots add":          cmdutil.Changing,
	"slots drop":         cmdutil.Dangerous,
	"slots list":         cmdutil.ReadOnly,
	"slots reset":        cmdutil.Dangerous,
	"switchover":         cmdutil.Disruptive,
	"transfer-leader":    cmdutil.Disruptive,
	"upgrade citus":      cmdutil.Disruptive,
	"upgrade finish":     cmdutil.Dangerous,
	"upgrade postgres":   cmdutil.Dangerous,
	"upgrade status":     cmdutil.ReadOnly,
}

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
		siteCommand(f),
		slotsCommand(f),
		switchoverCommand(f),
		transferLeaderCommand(f),
		upgradeCommand(f),
	}
}
