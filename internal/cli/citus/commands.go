// Package citus has the commands that show the Citus metadata, move shards, and retire worker groups.
package citus

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Effects classifies the commands of this package.
var Effects = cmdutil.Effects{
	"citus add-group":    cmdutil.Changing,
	"citus drain":        cmdutil.Disruptive,
	"citus rebalance":    cmdutil.Disruptive,
	"citus remove-group": cmdutil.Dangerous,
	"citus set-password": cmdutil.Changing,
	"citus status":       cmdutil.ReadOnly,
}

// Commands returns the top-level command "citus".
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{citusCommand(f)}
}
