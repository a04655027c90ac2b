// Package backup has the commands that make and check base backups, and restore the cluster to an earlier time.
package backup

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Irreversible names the commands and subcommands of this family whose effect no other command undoes.
var Irreversible = []string{"restore"}

// Commands returns the commands of this family.
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{backupCommand(f), restoreCommand(f)}
}
