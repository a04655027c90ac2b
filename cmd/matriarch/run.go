package main

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/node"
	"matriarch/internal/obs"
)

func runVerb() *cli.Command {
	return &cli.Command{
		Name:  "run",
		Usage: "run this node",
		Description: "Runs until it is stopped. SIGTERM ends matriarch and leaves PostgreSQL running under its sentinel: start matriarch again within the time of a lease (ttl) " +
			"and clients notice nothing. SIGHUP does both, and so reads the configuration again, if that is valid. SIGINT ends the whole node cleanly: a primary is handed over first (stop.handover_timeout), then PostgreSQL is stopped.\nExample: matriarch run --config /etc/matriarch/matriarch.yml",
		Action: func(c *cli.Context) error {
			cfg, err := loadConfig(c)
			if err != nil {
				return err
			}
			log, _, err := obs.NewLogger(c.App.ErrWriter, obs.LogOptions{Level: cfg.Log.Level, Format: cfg.Log.Format})
			if err != nil {
				return err
			}
			return node.Run(c.Context, cfg, c.String("config"), log)
		},
	}
}
