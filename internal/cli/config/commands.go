// Package config has the commands that show and change the cluster's settings and PostgreSQL's parameters.
package config

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Commands returns the top-level command "config".
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{configCommand(f)}
}
