// Package backup has the commands that create and verify base backups, and restore the cluster to an earlier time.
package backup

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Effects classifies the commands of this package.
var Effects = cmdutil.Effects{
	"backup create": cmdutil.Changing,
	"backup list":   cmdutil.ReadOnly,
	"backup open":   cmdutil.Changing,
	"backup point":  cmdutil.Changing,
	"backup test":   cmdutil.Changing,
	"backup verify": cmdutil.ReadOnly,
	"restore":       cmdutil.Dangerous,
}

// Commands returns the top-level commands "backup" and "restore".
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{backupCommand(f), restoreCommand(f)}
}
