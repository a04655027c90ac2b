// Package backup has the commands that create and verify base backups, and restore the cluster to an earlier time.
package backup

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// IrreversibleCommands names this package's commands and subcommands that cannot be undone. They are never suggested as
// the correction of a mistyped command.
var IrreversibleCommands = []string{"restore"}

// Commands returns the top-level commands "backup" and "restore".
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{backupCommand(f), restoreCommand(f)}
}
