// Package inspect has the commands that read the state of the cluster or of this host, and change neither.
package inspect

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Effects classifies the commands of this package.
var Effects = cmdutil.Effects{
	"doctor":         cmdutil.ReadOnly,
	"dsn":            cmdutil.ReadOnly,
	"explain":        cmdutil.ReadOnly,
	"history":        cmdutil.ReadOnly,
	"list":           cmdutil.ReadOnly,
	"logs":           cmdutil.ReadOnly,
	"psql":           cmdutil.ReadOnly,
	"runbook":        cmdutil.ReadOnly,
	"sessions":       cmdutil.ReadOnly,
	"status":         cmdutil.ReadOnly,
	"support-bundle": cmdutil.Changing,
	"topology":       cmdutil.ReadOnly,
	"ui":             cmdutil.ReadOnly,
	"version":        cmdutil.ReadOnly,
}

// Commands returns the top-level commands that only read the state of the cluster or of this host.
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		doctorCommand(f),
		dsnCommand(f),
		explainCommand(f),
		historyCommand(f),
		listCommand(f),
		logsCommand(f),
		psqlCommand(f),
		runbookCommand(f),
		sessionsCommand(f),
		statusCommand(f),
		supportBundleCommand(f),
		topologyCommand(f),
		uiCommand(f),
		versionCommand(f),
	}
}
