package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/datadir"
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
			"in a new cluster, port "+defaultProxyPort+" of PostgreSQL's address"),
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

// hostOptions are the options that bootstrap and join share.
type hostOptions struct {
	cfg   config.Config // not validated until it is saved
	group *fsm.GroupID  // nil unless --group was given
	proxy proxyDefaults // not yet applied to cfg

	adopt, promote, acceptsDataLoss bool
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
func readHostFlags(c *cli.Context, f *cmdutil.Factory, cfg config.Config) (hostOptions, error) {
	err := errlist.Join(statedir.CheckNewConfigFile(f.ConfigFile), completeConfig(c, &cfg))
	if cfg.PostgreSQL.BinDir != "" {
		warnIfUntested(f, cfg)
	} else if !cfg.Node.Arbiter { // The service has another PATH than this command.
		cfg.PostgreSQL.BinDir = pghost.FindUnusualDir(cfg.Complete().PostgreSQL.DataDir)
	}
	proxy := readProxyDefaults(c, &cfg)
	opts := hostOptions{
		cfg: cfg, group: cmdutil.Group(c), proxy: proxy,
		adopt: c.Bool("adopt"), promote: c.Bool("promote"), acceptsDataLoss: c.Bool("accept-data-loss"),
	}
	if opts.promote && !opts.adopt || opts.acceptsDataLoss && !opts.promote {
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

// checkHost verifies that a node with the configuration cfg could run on this host, and returns PostgreSQL's programs.
// The error lists all problems, such as ports that are in use. If adopt is true, PostgreSQL's port may be in use.
// Nothing is changed.
func checkHost(ctx context.Context, cfg config.Config, adopt bool) (pghost.Tools, error) {
	full := cfg.Complete()
	full.Node.ID = "00000000-0000-4000-8000-000000000000" // The real id is generated later.
	var res preflight.Result
	o := preflight.Options{IsNewNode: true, IgnoresFixedKeys: true} // An interrupted bootstrap has recorded some.
	if err := full.Validate(); err != nil {
		res = preflight.CheckRemainingKeys(ctx, err, o)
	} else {
		res = preflight.Check(ctx, full, o)
	}
	errs := []error{res.Err()}
	ports := [][2]string{{"--listen", full.Listen}, {"--api", full.API.Listen}}
	for kind, addr := range full.Proxy.Listeners() {
		ports = append(ports, [2]string{"--proxy-" + kind, addr})
	}
	// An adopted data directory works even on a mount point, so the operator only gets a note about that.
	if !cfg.Node.Arbiter && !adopt {
		errs = append(errs, datadir.CheckNotMountPoint(full.PostgreSQL.User, full.PostgreSQL.DataDir))
		ports = append(ports, [2]string{"--pg-listen", full.PostgreSQL.Listen})
	}
	for _, l := range ports {
		ln, err := net.Listen("tcp", l[1]) //nolint:noctx // only tests whether the port is free
		if adopt && l[0] == "--api" && errors.Is(err, syscall.EADDRINUSE) && hasPatroniFile(full.PostgreSQL.DataDir) {
			errs = append(errs, message.Errorf("the server is managed by Patroni, and %s is in use:"+
				"\nHINT: leave Patroni running, and use 'matriarch takeover' instead of --adopt", l[1]))
			continue
		}
		if err != nil {
			errs = append(errs, config.ListenError(err, l[0], l[1]))
			continue
		}
		errs = append(errs, ln.Close())
	}
	errs = append(errs, cmp.Or(statedir.CheckDirectories(full), checkWritable(full.StateDir)))
	return res.Tools, errlist.Join(errs...)
}

// warnIfUntested warns if the operator has named the programs of a version that Matriarch has not been tested with.
func warnIfUntested(f *cmdutil.Factory, cfg config.Config) {
	tools, _ := pghost.FindTools(cfg.PostgreSQL.BinDir) // checkHost reports the error.
	if warning := pgformat.DescribeUntested(tools.Version.Major()); warning != "" {
		fmt.Fprintf(f.Err, "Warning: %s.\n", warning)
	}
}

func hasPatroniFile(dataDir string) bool {
	_, err := os.Lstat(filepath.Join(dataDir, "patroni.dynamic.json"))
	return err == nil
}

// checkWritable returns an error unless dir, or its nearest existing parent, can be written.
func checkWritable(dir string) error {
	for p := dir; ; p = filepath.Dir(p) {
		st, err := os.Stat(p)
		if errors.Is(err, fs.ErrNotExist) && p != "/" {
			continue
		}
		if err != nil {
			return fmt.Errorf("could not access state directory %s: %w", dir, err)
		}
		if !st.IsDir() {
			return fmt.Errorf("state directory %s: %s is not a directory", dir, p)
		}
		probe, err := os.CreateTemp(p, ".matriarch-probe-")
		if err != nil {
			return message.Errorf("cannot use state directory %s: %s is not writable: %w:"+
				"\nHINT: run as root, or choose another directory with --state-dir", dir, p, err)
		}
		return errors.Join(probe.Close(), os.Remove(probe.Name()))
	}
}

// checkNotMember returns an error if the host already belongs to a cluster.
func checkNotMember(dir statedir.Dir) error {
	if !dir.Exists() {
		return nil
	}
	id, err := dir.Load()
	if err != nil {
		return err
	}
	return message.Errorf("this host is already node %s of cluster %s (state directory %s):"+
		"\nDETAIL: nothing was changed;"+
		"\nHINT: see 'matriarch status', or choose another --state-dir and --config for a new cluster", id.Name,
		id.ClusterID, dir)
}

// saveConfig writes the node's configuration file, and creates its directory if necessary.
func saveConfig(cfg config.Config, path string) error {
	if err := osuser.MkdirAllTraversable(filepath.Dir(path)); err != nil {
		return fmt.Errorf("could not create the directory of the configuration file: %w", err)
	}
	return cfg.Save(path)
}
