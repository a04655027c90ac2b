package host

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/internal/backup/archive"
	"matriarch/internal/cli/cmdutil"
)

func walCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "wal",
		Usage: "archive or fetch WAL through the agent (internal: run by PostgreSQL)",
		Description: "Implements PostgreSQL's archive_command and restore_command. The agent runs the backup tool, " +
			"or the commands that an operator has configured.\n" +
			"Example: matriarch wal --socket /run/postgresql/.s.WAL.5432 push 000000010000000000000001",
		ArgsUsage: "push FILE | get FILE PATH",
		Flags:     []cli.Flag{&cli.StringFlag{Name: "socket", Usage: "Unix `SOCKET` of the agent", Required: true}},
		Action: func(c *cli.Context) error {
			code, text := archive.CallAgent(c.Context, c.String("socket"), c.Args().Slice())
			if text != "" {
				fmt.Fprintln(f.Err, "matriarch: "+text)
			}
			if code == 0 {
				return nil
			}
			return cmdutil.ExitCode(code)
		},
	}
}
