package host

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func bootstrapCommand(f *cmdutil.Factory) *cli.Command {
	cfg := config.Default()
	return &cli.Command{
		Name:  "bootstrap",
		Usage: "create a new cluster with this host as its first node",
		Description: "Generates the cluster's CA and passwords, writes the configuration file, and prints the " +
			"command with which other hosts join.\n" +
			"Example: matriarch bootstrap --name db1 --advertise 10.0.0.11:7400",
		Flags: append(slices.Concat(hostFlags(&cfg), promoteFlags(), fromBackupFlags(), initFlags()),
			cmdutil.StringFlag("cluster-name", "`NAME` of the cluster in status, metrics and callbacks"),
			&cli.StringSliceFlag{
				Name: "database", Value: cli.NewStringSlice(fsm.DefaultSettings().Databases...),
				Usage: "`NAME` of a database to create (with Citus, in every group), quoted as in the setting " +
					"databases; repeatable",
				KeepSpace: true, // The flag also splits a quoted name at commas, and the parts are joined again.
			},
			cmdutil.DurationFlag("ttl", "`TIME` after which a primary's lease expires unless it is renewed",
				fsm.DefaultSettings().TTL),
			cmdutil.BoolFlag("adopt", "take over the existing PostgreSQL server in the data directory, running or "+
				"stopped"),
			cmdutil.DurationFlag("token-ttl", "the printed join token expires after this `TIME`", time.Hour),
			&cli.IntFlag{Name: "token-uses", Usage: "number of hosts that can join with the printed token", Value: 50}),
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			opts, err := readBootstrapFlags(c, f, cfg)
			if err := errlist.Join(err, enroll.CheckBootstrap(c.Context, f.ConfigFile, opts)); err != nil {
				return err
			}
			created, err := enroll.Bootstrap(c.Context, describeHost(c.Context, f), opts)
			if err != nil {
				return err
			}
			return printNewCluster(f, created)
		},
	}
}

func readBootstrapFlags(c *cli.Context, f *cmdutil.Factory, cfg config.Config) (enroll.BootstrapOptions, error) {
	common, err := readHostFlags(c, f, cfg)
	opts := enroll.BootstrapOptions{
		Options: common, Settings: fsm.DefaultSettings(), HasDatabases: c.IsSet("database"),
		TokenTTL: c.Duration("token-ttl"), TokenUses: c.Int("token-uses"),
	}
	errs := []error{err, checkTTL(c.Duration("ttl"))}
	settings := &opts.Settings
	if err := fsm.ClusterSettings(settings).Set("databases", strings.Join(c.StringSlice("database"), ",")); err != nil {
		errs = append(errs, cmdutil.Usagef("--database: %v", err))
	}
	if err := fsm.ClusterSettings(settings).Set("name", c.String("cluster-name")); err != nil {
		errs = append(errs, cmdutil.Usagef("--cluster-name: %v", err))
	}
	settings.TTL = c.Duration("ttl")
	if opts.Adopt { // The server's present clients keep their access.
		settings.PostgresTLS, settings.ClosedByDefault = fsm.LinksOff, false
		if !opts.HasDatabases { // An existing server gets no new database by default.
			settings.Databases = nil
		}
	}
	if c.IsSet("from-backup") && f.DryRun {
		errs = append(errs, cmdutil.Usagef("--dry-run cannot be used with --from-backup"))
	}
	if c.IsSet("from-backup") {
		opts.FromBackup, err = readFromBackupFlags(c)
	} else if c.IsSet("to") || c.IsSet("backup-tool") || c.IsSet("timeline") {
		err = cmdutil.Usagef("--to, --backup-tool and --timeline need --from-backup")
	}
	var initErr error
	opts.Init, initErr = readInitFlags(c)
	return opts, errlist.Join(append(errs, err, initErr)...)
}

func checkTTL(ttl time.Duration) error {
	if ttl < fsm.MinTTL {
		return fmt.Errorf("--ttl %s is too short: it must be at least %s, or a change of the Raft leader would "+
			"stop every primary", fsm.FormatDuration(ttl), fsm.FormatDuration(fsm.MinTTL))
	}
	return fsm.ClusterSettings(&fsm.Settings{}).Set("ttl", ttl.String())
}

func printNewCluster(f *cmdutil.Factory, created enroll.NewCluster) error {
	id, cfg, token := created.Identity, created.Config, created.Token
	result := struct {
		ClusterID string     `json:"cluster_id"`
		NodeID    fsm.NodeID `json:"node_id"`
		Config    string     `json:"config"`
		Token     string     `json:"token"`
		Join      string     `json:"join"`
	}{id.ClusterID, id.NodeID, f.ConfigFile, token.Text, token.CommandLine("join")}
	return f.Print(result, func(w tty.Stream) {
		node := id.Name
		if cfg.Citus.Enabled {
			node += fmt.Sprintf(", group %d", cfg.Node.Group)
		}
		fmt.Fprintf(w, "cluster %s is ready to run; its first node is %s\n", id.ClusterID, node)
		fmt.Fprintf(w, "configuration  %s\n%sstart it with  %s\n\n", f.ConfigFile, describeProxyPort(cfg.Proxy),
			chooseStartCommand(f.ConfigFile))
		fmt.Fprintf(w, "on every other host (%s, until %s; add %s):\n  %s\n",
			view.Pluralize(token.Record.Uses, "use", "uses"), render.Time(token.Record.Expires),
			cmdutil.JoinFlags(cfg.Citus.Enabled), result.Join)
	})
}
