package access

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/security/credentials"
)

func passwordCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "password", Usage: "change the PostgreSQL passwords that Matriarch generated",
		Description: "Matriarch generates the passwords of the superuser and of the replication user.\n" +
			"Example:\n   matriarch password rotate",
		Subcommands: []*cli.Command{{
			Name: "rotate", Usage: "generate and apply new passwords without downtime",
			Description: "All database nodes must be reachable, and postgresql_tls must be both or on. Otherwise " +
				"the connections between nodes use the passwords, and would fail during the change.\n" +
				"If the command is interrupted, run it again: it finishes the interrupted rotation, and then " +
				"performs a new one.\n" +
				"Example:\n   matriarch password rotate",
			Action: f.Action(rotatePasswords),
		}},
	}
}

func rotatePasswords(c *cli.Context, f *cmdutil.Factory) error {
	if err := f.Connect(); err != nil {
		return err
	}
	if err := credentials.RotatePasswords(c.Context, f.Ops); err != nil {
		return f.WrapOpsError(err)
	}
	return f.Done("the new passwords are in effect")
}
