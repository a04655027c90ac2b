// Package access has the commands that manage join tokens, users, contexts, certificates and passwords.
package access

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Effects classifies the commands of this package.
var Effects = cmdutil.Effects{
	"ca rotate":          cmdutil.Dangerous,
	"certificates renew": cmdutil.Changing,
	"certificates show":  cmdutil.ReadOnly,
	"context list":       cmdutil.ReadOnly,
	"context remove":     cmdutil.Dangerous,
	"context use":        cmdutil.Changing,
	"login":              cmdutil.Changing,
	"password rotate":    cmdutil.Dangerous,
	"token create":       cmdutil.Changing,
	"token list":         cmdutil.ReadOnly,
	"token revoke":       cmdutil.Dangerous,
	"user add":           cmdutil.Changing,
	"user list":          cmdutil.ReadOnly,
	"user remove":        cmdutil.Dangerous,
	"user set-role":      cmdutil.Changing,
}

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
