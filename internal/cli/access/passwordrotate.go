package access

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops/credentials"
)

func passwordCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "password", Usage: "change the generated passwords",
		Description: "Those of the superuser and of the replication user.\nExample:\n   matriarch password rotate",
		Subcommands: []*cli.Command{{
			Name: "rotate", Usage: "generate and apply new passwords without downtime",
			Description: "Needs all database nodes, and postgresql_tls both or on: links that log in with the " +
				"password would fail in between.\nAfter an interruption, run it again: it finishes that rotation, " +
				"and then makes another.\n" +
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
		return f.PrefixError(err)
	}
	return f.Done("new passwords are in force")
}
