package cli

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/tty"
)

const manDescription = `One binary runs on every host of a PostgreSQL cluster. It elects the primary, fails over and
switches over. With Citus, it does so for each group, and maintains the Citus metadata. All commands that inspect or
change a cluster work on any of its hosts.

The exit status is 0 on success, 1 after a refusal or failure, and 2 for a wrong command line.`

// manpageCommand returns the hidden command that prints the man page. Only the build of the distribution packages uses
// it.
func manpageCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "manpage", Usage: "print the man page",
		Description: "Example:\n   matriarch manpage > matriarch.8",
		Action: func(c *cli.Context) error {
			c.App.Description = manDescription
			addUsageText(c.App.Commands, c.App.Name)
			page, err := c.App.ToMan()
			if err == nil {
				_, err = fmt.Fprint(f.Out, page)
			}
			return err
		},
	}
}

// addUsageText copies each command's synopsis and description into its UsageText field, because urfave/cli omits
// Description from the man page.
func addUsageText(commands []*cli.Command, parent string) {
	for _, command := range commands {
		path := parent + " " + command.Name
		var text strings.Builder
		tty.Stream{Writer: &text, Width: manTextWidth}.Help(path + " " + command.ArgsUsage + "\n" + command.Description)
		command.UsageText = text.String()
		addUsageText(command.Subcommands, path)
	}
}

// manTextWidth is the width, in columns, to which a command's description is wrapped for the man page. man indents that
// text and does not wrap it.
const manTextWidth = 68
