// Package config has the commands that show and change the cluster's settings and PostgreSQL's parameters.
package config

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Effects classifies the commands of this package.
var Effects = cmdutil.Effects{
	"config apply":    cmdutil.Disruptive,
	"config diff":     cmdutil.ReadOnly,
	"config edit":     cmdutil.Disruptive,
	"config history":  cmdutil.ReadOnly,
	"config import":   cmdutil.Disruptive,
	"config rollback": cmdutil.Disruptive,
	"config set":      cmdutil.Disruptive,
	"config show":     cmdutil.ReadOnly,
	"config try":      cmdutil.Disruptive,
	"config validate": cmdutil.ReadOnly,
}

// Commands returns the top-level command "config".
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{configCommand(f)}
}
