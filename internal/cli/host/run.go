package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/node"
	"matriarch/internal/util/poll"
)

func runCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "run",
		Usage: "run this node's agent in the foreground",
		Description: "Runs until it receives a signal.\n" +
			"SIGTERM stops the agent and leaves PostgreSQL running. If you start the agent again before the lease " +
			"expires (setting ttl), clients notice nothing.\n" +
			"SIGHUP restarts the agent with the current configuration file, if that file is valid.\n" +
			"SIGINT shuts the whole node down cleanly: a primary first switches over (stop.handover_timeout), then " +
			"PostgreSQL stops.\n" +
			"Example: matriarch run --config /etc/matriarch/matriarch.yml",
		Before: cmdutil.RefuseContext,
		Action: f.Action(runNode),
	}
}

func runNode(c *cli.Context, f *cmdutil.Factory) error {
	cfg, err := f.LoadConfig()
	if err != nil {
		return preflight.CheckRemainingKeys(c.Context, err, preflight.Options{}).Err()
	}
	log, err := logs.NewLogger(f.Err, cfg.Log.Level, cfg.Log.Format)
	if err != nil {
		return err
	}
	if !cfg.Citus.Enabled {
		log = logs.WithoutCitusTerms(log)
	}
	poll.RandomizePhase()
	return node.Run(c.Context, cfg, f.ConfigFile, log)
}
