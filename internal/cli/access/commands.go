// Package access has the commands that manage join tokens, users, contexts, certificates and passwords.
package access

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// IrreversibleCommands names this package's commands and subcommands that cannot be undone. They are never suggested as
// the correction of a mistyped command.
var IrreversibleCommands = []string{"remove", "revoke", "rotate"}

// Commands returns the top-level commands that manage join tokens, users, login contexts, certificates and passwords.
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		caCommand(f),
		certificatesCommand(f),
		contextCommand(f),
		loginCommand(f),
		passwordCommand(f),
		tokenCommand(f),
		userCommand(f),
	}
}
