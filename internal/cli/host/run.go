package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/node"
	"matriarch/internal/obs"
)

func runCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "run",
		Usage: "run this node",
		Description: "Runs until it is stopped. SIGTERM ends matriarch and leaves PostgreSQL running under its " +
			"sentinel: start matriarch again within the time of a lease (ttl) " +
			"and clients notice nothing. SIGHUP does both, and so reads the configuration again, if that is valid. " +
			"SIGINT ends the whole node cleanly: a primary is handed over first (stop.handover_timeout), " +
			"then PostgreSQL is stopped.\nExample: matriarch run --config /etc/matriarch/matriarch.yml",
		Before: cmdutil.RefuseContext,
		Action: f.Action(runNode),
	}
}

func runNode(c *cli.Context, f *cmdutil.Factory) error {
	cfg, err := f.LoadConfig()
	if err != nil {
		return err
	}
	log, err := obs.NewLogger(f.Err, cfg.Log.Level, cfg.Log.Format)
	if err != nil {
		return err
	}
	return node.Run(c.Context, cfg, f.ConfigFile, log)
}
