package host

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/util/errlist"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/rebuild"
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

// checkInitOptions returns an error if this host's initdb refuses the options, or if PostgreSQL's OS account cannot run
// the post-init script.
func checkInitOptions(ctx context.Context, pg config.PostgreSQL, tools pghost.Tools, o fsm.InitOptions) error {
	as, err := pghost.AccountFor(pg.User, pg.DataDir)
	if err != nil || tools.Dir == "" {
		return nil //nolint:nilerr // checkHost reports a missing account and missing programs.
	}
	h := &pghost.Host{Account: as, Log: slog.New(slog.DiscardHandler)}
	h.SetTools(tools)
	isExecutable := []string{"/bin/sh", "-c", `test -f "$0" && test -x "$0"`, o.PostInit}
	if o.PostInit != "" && h.RunHook(ctx, "post_init", isExecutable, nil) != nil {
		err = fmt.Errorf("post-init script %s is missing, or OS user %s cannot execute it", o.PostInit, as.Name)
	} else if o.PostInit != "" {
		err = as.CheckControls(o.PostInit)
	}
	return errlist.Join(err, rebuild.TryInitDB(ctx, h, o.InitDB))
}
