package host

import (
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
)

func initFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringSliceFlag{
			Name:  "initdb",
			Usage: "`OPTION=VALUE` for initdb: " + strings.Join(fsm.InitDBOptionNames, ", ") + "; repeatable",
		},
		cmdutil.StringFlag("post-init", "absolute `PATH` of a script that runs once after initdb (with Citus, in "+
			"every group); its argument is a connection string"),
	}
}

// readInitFlags returns the options of --initdb and --post-init, or no options if they are invalid.
func readInitFlags(c *cli.Context) (fsm.InitOptions, error) {
	if !c.IsSet("initdb") && !c.IsSet("post-init") {
		return fsm.InitOptions{}, nil
	}
	if c.Bool("adopt") || c.IsSet("from-backup") {
		return fsm.InitOptions{},
			cmdutil.Usagef("--initdb and --post-init cannot be used with --adopt or --from-backup")
	}
	o := fsm.InitOptions{InitDB: map[string]string{}, PostInit: c.String("post-init")}
	for _, option := range c.StringSlice("initdb") {
		if option != "data-checksums" { // Checksums are always enabled.
			name, value, _ := strings.Cut(option, "=")
			o.InitDB[name] = value
		}
	}
	if err := o.Validate(); err != nil {
		return fsm.InitOptions{}, cmdutil.Usagef("%v", err)
	}
	return o, nil
}
