// Package access has the commands that manage join tokens, users, contexts, certificates and passwords.
package access

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Irreversible names the commands and subcommands of this family whose effect no other command undoes.
var Irreversible = []string{"remove", "revoke", "rotate"}

// Commands returns the commands of this family.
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
