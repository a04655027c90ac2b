package host

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// hostFlags returns the flags that the commands bootstrap and join share. Most flags store their value directly in a
// field of cfg, and use that field's current value as their default. readHostFlags parses the remaining flags.
func hostFlags(cfg *config.Config) []cli.Flag {
	setting := func(value *string, name, usage, defaultText string) cli.Flag {
		return &cli.StringFlag{Name: name, Usage: usage, Value: *value, Destination: value, DefaultText: defaultText}
	}
	pg, proxy := &cfg.PostgreSQL, &cfg.Proxy
	return []cli.Flag{
		setting(&cfg.Node.Name, "name", "name of this node, unique in the cluster", "the host's name"),
		&cli.IntFlag{Name: "group", Usage: "with Citus, the group of this node: 0 is the coordinator, and 1, 2, 3 " +
			"and so on are workers"},
		setting(&cfg.Node.Zone, "zone", "failure zone of this node; Raft voters are spread across zones", ""),
		setting(&cfg.Node.Site, "site", "`NAME` of this node's site; a second site is a standby site",
			"the active site; in a new cluster, main"),
		setting(&cfg.Listen, "listen", "`HOST:PORT` on which to listen for the other nodes", ""),
		setting(&cfg.Advertise, "advertise", "`HOST:PORT` at which the other nodes reach this node",
			"listen, or this host's first address"),
		setting(&cfg.API.Listen, "api", "`HOST:PORT` of the REST API", ""),
		setting(&pg.Listen, "pg-listen", "`HOST:PORT` of PostgreSQL", ""),
		setting(&proxy.Primary.Listen, "proxy-primary",
			"`HOST:PORT` through which clients reach the primary (with Citus, the coordinator's), or off",
			"in a new cluster, port "+enroll.DefaultProxyPort+" of PostgreSQL's address"),
		setting(&proxy.Primary.Listen, "proxy-coordinator", "with Citus, the same as --proxy-primary `HOST:PORT`", ""),
		setting(&proxy.Worker.Listen, "proxy-worker",
			"with Citus, `HOST:PORT` through which clients reach any worker's primary", "off"),
		setting(&proxy.Standby.Listen, "proxy-standby",
			"`HOST:PORT` through which clients reach the standbys (with Citus, the coordinator's)", "off"),
		setting(&proxy.Mode, "proxy-mode", "`MODE` of the proxy: pass, or move to keep sessions in a switchover",
			"in a new cluster, move"),
		setting(&pg.BinDir, "pg-bin", "`DIR` of PostgreSQL's programs", "the distribution's"),
		setting(&cfg.StateDir, "state-dir", "`DIR` for Matriarch's state on this host", ""),
		setting(&pg.DataDir, "data-dir", "PostgreSQL's data `DIR`", "pgdata in the state directory"),
		setting(&pg.WALDir, "wal-dir", "separate `DIR` for pg_wal", "in the data directory"),
		&cli.StringSliceFlag{
			Name:  "tablespace-map",
			Usage: "`OLD=NEW`: store the tablespace whose location is OLD in directory NEW on this host; repeatable",
		},
		setting(&pg.User, "pg-user", "operating system `USER` that PostgreSQL runs as", "postgres when run as root"),
		&cli.StringSliceFlag{
			Name: "tag",
			Usage: "`KEY=VALUE`: nofailover, nosync, noloadbalance, clonefrom, failover_priority, sync_priority, " +
				"or your own; repeatable",
		},
		cmdutil.BoolFlag("no-citus", "plain PostgreSQL, without the Citus extension"),
	}
}

// systemSocketDir is where the distributions' psql looks for a server.
const systemSocketDir = "/run/postgresql"

// describeHost returns this host for package enroll, with the command's streams and prompts.
func describeHost(ctx context.Context, f *cmdutil.Factory) enroll.Host {
	h := enroll.Host{
		ConfigFile: f.ConfigFile, Now: f.Now, Err: f.Err, Warn: f.Warn,
		Confirm: func(question string) error { return f.Confirm("yes", question) },
	}
	if f.DryRun {
		h.EndDryRun = func(description string) error { return f.StopIfDryRun(ctx, description) }
	}
	return h
}

// promoteFlags returns the flags with which bootstrap and join adopt the standby of a foreign server as a primary.
func promoteFlags() []cli.Flag {
	return []cli.Flag{
		cmdutil.BoolFlag("promote", "with --adopt, promote a running standby whose primary has been shut down"),
		cmdutil.BoolFlag("accept-data-loss", "with --promote, accept a standby that has not replayed that shutdown"),
	}
}

// readHostFlags parses the flags that the commands bootstrap and join share. The argument cfg already holds the values
// that needed no parsing. readHostFlags adds the tags, the tablespace map and the advertised address, and makes the
// paths absolute.
func readHostFlags(c *cli.Context, f *cmdutil.Factory, cfg config.Config) (enroll.Options, error) {
	err := errlist.Join(statedir.CheckNewConfigFile(f.ConfigFile), completeConfig(c, &cfg))
	if cfg.PostgreSQL.BinDir != "" {
		warnIfUntested(f, cfg)
	} else if !cfg.Node.Arbiter { // The service has another PATH than this command.
		cfg.PostgreSQL.BinDir = pghost.FindUnusualDir(cfg.Complete().PostgreSQL.DataDir)
	}
	proxy := readProxyDefaults(c, &cfg)
	opts := enroll.Options{
		Config: cfg, Group: cmdutil.Group(c), Proxy: proxy,
		Adopt: c.Bool("adopt"), Promote: c.Bool("promote"), AcceptsDataLoss: c.Bool("accept-data-loss"),
	}
	if opts.Promote && !opts.Adopt || opts.AcceptsDataLoss && !opts.Promote {
		err = errlist.Join(err, cmdutil.Usagef("--promote needs --adopt, and --accept-data-loss needs both"))
	}
	return opts, err
}

func completeConfig(c *cli.Context, cfg *config.Config) error {
	pg := &cfg.PostgreSQL
	cfg.Node.Group, cfg.Node.Arbiter = c.Int("group"), c.Bool("arbiter")
	cfg.Citus.Enabled = !c.Bool("no-citus")
	if cfg.Node.Name == "" {
		name, err := os.Hostname()
		if err != nil {
			return message.Errorf("could not determine this host's name: %w:\nHINT: specify --name", err)
		}
		cfg.Node.Name, _, _ = strings.Cut(strings.ToLower(name), ".")
	}
	var errs []error
	for _, pair := range c.StringSlice("tablespace-map") {
		from, to, ok := strings.Cut(pair, "=")
		if !ok {
			errs = append(errs, message.Errorf("invalid --tablespace-map %s:\nHINT: use OLD=NEW", pair))
			continue
		}
		if pg.TablespaceMap == nil {
			pg.TablespaceMap = map[string]string{}
		}
		pg.TablespaceMap[filepath.Clean(from)] = filepath.Clean(to)
	}
	own := &cfg.Certificates
	for _, path := range []*string{
		&cfg.StateDir, &pg.WALDir, &pg.DataDir, &pg.BinDir, &own.CertFile, &own.KeyFile, &own.CAFile,
	} {
		if *path == "" {
			continue
		}
		abs, err := filepath.Abs(*path)
		if err != nil {
			return fmt.Errorf("could not resolve path %s: %w", *path, err)
		}
		*path = abs
	}
	// A node in the default state directory is the host's only node, so it may use the system's socket directory.
	if st, err := os.Stat(systemSocketDir); err == nil && st.IsDir() && cfg.StateDir == config.Default().StateDir {
		pg.SocketDir = systemSocketDir
	}
	return errlist.Join(append(errs, applyTags(&cfg.Node.Tags, c.StringSlice("tag")), chooseAdvertise(cfg))...)
}

func applyTags(t *config.Tags, tags []string) error {
	known := map[string]any{
		"nofailover": &t.NoFailover, "nosync": &t.NoSync, "noloadbalance": &t.NoLoadBalance,
		"clonefrom": &t.CloneFrom, "nostream": &t.NoStream, "replicatefrom": &t.ReplicateFrom,
		"failover_priority": &t.FailoverPriority, "sync_priority": &t.SyncPriority,
	}
	var errs []error
	for _, tag := range tags {
		key, value, ok := strings.Cut(tag, "=")
		if !ok || key == "" {
			errs = append(errs, message.Errorf("invalid tag %q:\nHINT: use KEY=VALUE", tag))
			continue
		}
		switch field := known[key].(type) {
		case *bool:
			*field = value == "true"
			if !*field && value != "false" {
				errs = append(errs, fmt.Errorf("tag %s must be true or false, not %q", key, value))
			}
		case *string:
			*field = value
		case *int:
			if _, err := fmt.Sscanf(value, "%d", field); err != nil {
				errs = append(errs, fmt.Errorf("tag %s: %q is not a number", key, value))
			}
		default:
			if t.User == nil {
				t.User = map[string]string{}
			}
			t.User[key] = value
		}
	}
	return errlist.Join(errs...)
}

// chooseAdvertise sets cfg.Advertise to this host's first global unicast address, if the node listens on all interfaces
// and has no advertised address. The other nodes connect to that address.
func chooseAdvertise(cfg *config.Config) error {
	host, port, err := net.SplitHostPort(cfg.Listen)
	if err != nil {
		return message.Errorf("invalid --listen %s:\nHINT: use HOST:PORT", cfg.Listen)
	}
	if cfg.Advertise != "" || host != "" && !net.ParseIP(host).IsUnspecified() {
		return nil
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return message.Errorf("could not determine this host's address: %w:\nHINT: specify --advertise", err)
	}
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			cfg.Advertise = net.JoinHostPort(n.IP.String(), port)
			return nil
		}
	}
	return message.Errorf("this host has no address that other nodes could reach:\nHINT: specify --advertise HOST:PORT")
}

// warnIfUntested warns if the operator has named the programs of a version that Matriarch has not been tested with.
func warnIfUntested(f *cmdutil.Factory, cfg config.Config) {
	tools, _ := pghost.FindTools(cfg.PostgreSQL.BinDir) // The host's checks report the error.
	if warning := pgformat.DescribeUntested(tools.Version.Major()); warning != "" {
		fmt.Fprintf(f.Err, "Warning: %s.\n", warning)
	}
}
