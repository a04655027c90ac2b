package host

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/tty"
)

func joinCommand(f *cmdutil.Factory) *cli.Command {
	cfg := config.Default()
	return &cli.Command{
		Name:      "join",
		Usage:     "add this host to an existing cluster",
		ArgsUsage: "[ADDRESS]",
		Description: "Verifies the cluster's CA against the fingerprint in the token, obtains a certificate, and " +
			"writes the configuration file. It is safe to run the command again.\n" +
			"Example: matriarch join 10.0.0.11:7400 --token mt1.... --name db2\n" +
			"         matriarch join 10.0.0.11:7400 --token mt1.... --arbiter --zone c\n" +
			"With Citus:\n   matriarch join 10.0.0.11:7400 --token mt1.... --name work1-1 --group 1",
		Flags: slices.Concat([]cli.Flag{
			cmdutil.BoolFlag("arbiter",
				"join as an arbiter, which only votes in Raft and has neither PostgreSQL nor the cluster's "+
					"secrets; use it as the third host beside two database hosts"),
			cmdutil.BoolFlag("adopt",
				"keep the server in the data directory: a running standby of the cluster's primary; with Citus, also "+
					"a worker's primary, and the group is read from the Citus metadata"),
			cmdutil.BoolFlag("from-backup",
				"with Citus, restore the first node of --group from a backup, in a cluster created with "+
					"'bootstrap --from-backup'"),
			cmdutil.BoolFlag("rebalance",
				"with Citus, move shards to this node's group once it is registered; otherwise run 'matriarch citus "+
					"rebalance' later"),
		}, cmdutil.TokenFlags("join token, the `TOKEN` that bootstrap or 'matriarch token create' printed"),
			promoteFlags(), hostFlags(&cfg), certificateFlags(&cfg)),
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			opts, err := readJoinFlags(c, f, cfg)
			joined, err := enroll.Join(c.Context, describeHost(c.Context, f), opts, err)
			if err != nil {
				return err
			}
			return printMembership(f, joined)
		},
	}
}

// serverOnlyFlags names the flags of "matriarch join" that apply only to a node with PostgreSQL. They are refused
// together with --arbiter.
var serverOnlyFlags = []string{
	"adopt", "from-backup", "rebalance", "group", "pg-listen", "proxy-primary", "proxy-coordinator", "proxy-worker",
	"proxy-standby", "proxy-mode", "pg-bin", "data-dir", "wal-dir", "tablespace-map", "pg-user", "tag", "no-citus",
	"cert-file", "key-file", "ca-file",
}

func readJoinFlags(c *cli.Context, f *cmdutil.Factory, cfg config.Config) (opts enroll.JoinOptions, err error) {
	opts = enroll.JoinOptions{
		HasName: c.IsSet("name"), FromBackup: c.Bool("from-backup"), Rebalance: c.Bool("rebalance"),
	}
	var errs []error
	for _, name := range serverOnlyFlags {
		if c.Bool("arbiter") && c.IsSet(name) {
			errs = append(errs,
				cmdutil.Usagef("--%s cannot be used with --arbiter, because an arbiter has no PostgreSQL", name))
		}
	}
	if c.Bool("adopt") && opts.FromBackup {
		errs = append(errs, cmdutil.Usagef("--adopt and --from-backup cannot be used together:"+
			"\nHINT: --adopt takes existing data, and --from-backup needs an empty data directory"))
	}
	opts.Token, err = cmdutil.ReadToken(c)
	opts.Addr = cmp.Or(c.Args().First(), opts.Token.Server)
	if err == nil && opts.Addr == "" {
		err = cmdutil.Usagef("join needs the address of a node of the cluster")
	}
	errs = append(errs, err)
	opts.Options, err = readHostFlags(c, f, cfg)
	if old, err := f.LoadConfig(); err == nil {
		opts.Proxy = enroll.ProxyDefaults{} // A repeated join keeps the file's proxy settings.
		if !c.IsSet("state-dir") {
			opts.Config.StateDir = old.StateDir // A repeated join need not name the directory again.
		}
	}
	return opts, errlist.Join(append(errs, err)...)
}

func printMembership(f *cmdutil.Factory, joined enroll.Membership) error {
	cfg := joined.Config
	result := map[string]string{"cluster_id": joined.ClusterID, "node_id": cfg.Node.ID, "config": f.ConfigFile}
	return f.Print(result, func(w tty.Stream) {
		fmt.Fprintf(w, "%s has joined cluster %s\nconfiguration  %s\n%sstart it with  %s\n",
			enroll.DescribeNode(cfg.Node, cfg.Citus.Enabled), joined.ClusterID, f.ConfigFile,
			describeProxyPort(cfg.Proxy), chooseStartCommand(f.ConfigFile))
	})
}
