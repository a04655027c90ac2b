// Package host has the commands that create, run, recover and remove the node on this host.
package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Effects classifies the commands of this package.
var Effects = cmdutil.Effects{
	"bootstrap":                cmdutil.Disruptive,
	"container check-peers":    cmdutil.ReadOnly,
	"container check-ready":    cmdutil.ReadOnly,
	"container create-secrets": cmdutil.Changing,
	"container wait":           cmdutil.ReadOnly,
	"container run":            cmdutil.Changing,
	"gateway":                  cmdutil.ReadOnly,
	"join":                     cmdutil.Changing,
	"proxy":                    cmdutil.Internal,
	"recover":                  cmdutil.Dangerous,
	"reset-raft":               cmdutil.Dangerous,
	"run":                      cmdutil.Changing,
	"sentinel":                 cmdutil.Internal,
	"snapshot inspect":         cmdutil.ReadOnly,
	"snapshot restore":         cmdutil.Dangerous,
	"snapshot save":            cmdutil.Changing,
	"stop":                     cmdutil.Internal,
	"takeover begin":           cmdutil.Disruptive,
	"takeover check":           cmdutil.ReadOnly,
	"takeover finish":          cmdutil.Disruptive,
	"takeover prepare":         cmdutil.Changing,
	"takeover undo":            cmdutil.Dangerous,
	"uninstall":                cmdutil.Dangerous,
	"wal":                      cmdutil.Internal,
}

// Commands returns the top-level commands that create, run, recover and remove the node on this host.
func Commands(f *cmdutil.Factory) []*cli.Command {
	return addAuditing(f, "", []*cli.Command{
		bootstrapCommand(f),
		containerCommand(f),
		gatewayCommand(f),
		joinCommand(f),
		proxyCommand(f),
		recoverCommand(f),
		resetRaftCommand(f),
		runCommand(f),
		sentinelCommand(),
		snapshotCommand(f),
		stopCommand(),
		takeoverCommand(f),
		uninstallCommand(f),
		walCommand(f),
	})
}
