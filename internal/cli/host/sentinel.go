package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/version"
	"matriarch/pgmanager/fence"
)

func sentinelCommand() *cli.Command {
	return &cli.Command{
		Name:  "sentinel",
		Usage: "supervise PostgreSQL (internal: started by 'matriarch run')",
		Description: "The sentinel is PostgreSQL's parent process, and keeps running while the agent restarts or " +
			"is upgraded. It always starts PostgreSQL as a standby, promotes it only under a valid lease, and " +
			"kills it when the lease expires.\n" +
			"Example: matriarch sentinel --socket /var/lib/matriarch/sentinel.sock",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "socket", Usage: "Unix `SOCKET` that the agent connects to", Required: true},
		},
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			_, _ = fence.ReleaseStartupPages() // This must happen before the sentinel locks its memory.
			return fence.Run(c.Context, fence.Config{Socket: c.String("socket"), Version: version.Number})
		},
	}
}
