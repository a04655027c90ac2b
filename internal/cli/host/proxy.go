package host

import (
	"log/slog"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/proxy/daemon"
)

func proxyCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "proxy",
		Usage: "serve the proxy's ports (internal: started by 'matriarch run')",
		Description: "The proxy keeps its sessions while the agent restarts or is upgraded. It inherits its sockets " +
			"from the agent.\nExample: matriarch proxy --socket-dir /var/lib/matriarch/proxy",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "socket-dir", Usage: "`DIR` of the inherited socket, for ps", Required: true},
		},
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			return daemon.Serve(c.Context, c.App.Reader, func(cfg daemon.Config) (*slog.Logger, error) {
				return logs.NewLogger(f.Err, cfg.LogLevel, cfg.LogFormat)
			})
		},
	}
}
