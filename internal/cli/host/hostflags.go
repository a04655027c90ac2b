package host

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
)

// hostFlags returns the flags that readHostFlags reads.
func hostFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "name", Usage: "name of this node, unique in the cluster", DefaultText: "the host's name",
		},
		&cli.IntFlag{Name: "group", Usage: "group of this node: 0 is the coordinator, 1, 2, 3 ... are workers"},
		&cli.StringFlag{Name: "zone", Usage: "failure zone: voters are spread over zones"},
		&cli.StringFlag{Name: "listen", Usage: "`HOST:PORT` for the other nodes", Value: config.Default().Listen},
		&cli.StringFlag{
			Name: "advertise", Usage: "`HOST:PORT` under which the other nodes reach it",
			DefaultText: "listen, or this host's first address",
		},
		&cli.StringFlag{Name: "api", Usage: "`HOST:PORT` of the HTTP API", Value: config.Default().API.Listen},
		&cli.StringFlag{
			Name: "pg-listen", Usage: "`HOST:PORT` of PostgreSQL", Value: config.Default().PostgreSQL.Listen,
		},
		&cli.StringFlag{
			Name: "proxy-coordinator", Usage: "`HOST:PORT` through which clients reach the coordinator's primary",
			DefaultText: "off",
		},
		&cli.StringFlag{
			Name: "proxy-worker", Usage: "`HOST:PORT` through which clients reach any worker's primary",
			DefaultText: "off",
		},
		&cli.StringFlag{
			Name: "proxy-standby", Usage: "`HOST:PORT` through which clients reach the coordinator's standbys",
			DefaultText: "off",
		},
		&cli.StringFlag{Name: "pg-bin", Usage: "`DIR` of PostgreSQL's programs", DefaultText: "the distribution's"},
		&cli.StringFlag{
			Name: "state-dir", Usage: "`DIR` for everything of Matriarch's on this host",
			Value: config.Default().StateDir,
		},
		&cli.StringFlag{
			Name: "data-dir", Usage: "PostgreSQL's data `DIR`", DefaultText: "pgdata in the state directory",
		},
		&cli.StringFlag{Name: "wal-dir", Usage: "`DIR` on a disk for WAL", DefaultText: "in the data directory"},
		&cli.StringSliceFlag{
			Name:  "tablespace-map",
			Usage: "`OLD=NEW`: this host keeps the tablespace of location OLD in directory NEW; repeatable",
		},
		&cli.StringFlag{
			Name: "pg-user", Usage: "operating system `USER` that PostgreSQL runs as",
			DefaultText: "postgres when run as root",
		},
		&cli.StringSliceFlag{
			Name: "tag",
			Usage: "`KEY=VALUE`: nofailover, nosync, noloadbalance, clonefrom, failover_priority, sync_priority, " +
				"or your own; repeatable",
		},
		&cli.BoolFlag{Name: "no-citus", Usage: "plain PostgreSQL, without the Citus extension"},
	}
}

// systemSocketDir is where the distributions' psql looks for a server.
const systemSocketDir = "/run/postgresql"

// hostOptions are the options that bootstrap and join share.
type hostOptions struct {
	cfg   config.Config // is validated when it is saved
	group *fsm.GroupID  // nil unless --group was given
	adopt bool
}

func readHostFlags(c *cli.Context, f *cmdutil.Factory) (hostOptions, error) {
	cfg, err := configFromFlags(c, f)
	return hostOptions{cfg, cmdutil.Group(c), c.Bool("adopt")}, err
}

func configFromFlags(c *cli.Context, f *cmdutil.Factory) (config.Config, error) {
	cfg := config.Default()
	if err := identity.CheckNewConfigFile(f.ConfigFile); err != nil {
		return cfg, err
	}
	pg, proxy := &cfg.PostgreSQL, &cfg.Proxy
	cfg.Listen, cfg.Advertise, cfg.API.Listen = c.String("listen"), c.String("advertise"), c.String("api")
	cfg.StateDir, pg.DataDir, pg.WALDir = c.String("state-dir"), c.String("data-dir"), c.String("wal-dir")
	pg.Listen, pg.BinDir, pg.User = c.String("pg-listen"), c.String("pg-bin"), c.String("pg-user")
	proxy.Coordinator.Listen, proxy.Worker.Listen = c.String("proxy-coordinator"), c.String("proxy-worker")
	proxy.Standby.Listen = c.String("proxy-standby")
	cfg.Node.Group, cfg.Node.Zone, cfg.Node.Arbiter = c.Int("group"), c.String("zone"), c.Bool("arbiter")
	cfg.Citus.Enabled = !c.Bool("no-citus")
	if cfg.Node.Name = c.String("name"); cfg.Node.Name == "" {
		name, err := os.Hostname()
		if err != nil {
			return cfg, fmt.Errorf("find this host's name: %w: give one with --name", err)
		}
		cfg.Node.Name, _, _ = strings.Cut(strings.ToLower(name), ".")
	}
	for _, pair := range c.StringSlice("tablespace-map") {
		from, to, ok := strings.Cut(pair, "=")
		if !ok {
			return cfg, fmt.Errorf("--tablespace-map %s: want OLD=NEW", pair)
		}
		if pg.TablespaceMap == nil {
			pg.TablespaceMap = map[string]string{}
		}
		pg.TablespaceMap[filepath.Clean(from)] = filepath.Clean(to)
	}
	for _, path := range []*string{&cfg.StateDir, &pg.WALDir, &pg.DataDir, &pg.BinDir} {
		if *path == "" {
			continue
		}
		abs, err := filepath.Abs(*path)
		if err != nil {
			return cfg, fmt.Errorf("path %s: %w", *path, err)
		}
		*path = abs
	}
	// A node in the default state directory is the host's only node, so it may use the system's socket directory.
	if st, err := os.Stat(systemSocketDir); err == nil && st.IsDir() && cfg.StateDir == config.Default().StateDir {
		pg.SocketDir = systemSocketDir
	}
	if err := applyTags(&cfg, c.StringSlice("tag")); err != nil {
		return cfg, err
	}
	return cfg, chooseAdvertise(&cfg)
}

func applyTags(cfg *config.Config, tags []string) error {
	t := &cfg.Node.Tags
	for _, kv := range tags {
		k, v, ok := strings.Cut(kv, "=")
		if !ok || k == "" {
			return fmt.Errorf("tag %q: want KEY=VALUE", kv)
		}
		flags := map[string]*bool{
			"nofailover": &t.NoFailover, "nosync": &t.NoSync, "noloadbalance": &t.NoLoadBalance,
			"clonefrom": &t.CloneFrom, "nostream": &t.NoStream,
		}
		if f, ok := flags[k]; ok {
			if v != "true" && v != "false" {
				return fmt.Errorf("tag %s: want true or false, not %q", k, v)
			}
			*f = v == "true"
			continue
		}
		if k == "replicatefrom" {
			t.ReplicateFrom = v
			continue
		}
		numbers := map[string]*int{"failover_priority": &t.FailoverPriority, "sync_priority": &t.SyncPriority}
		if n, ok := numbers[k]; ok {
			if _, err := fmt.Sscanf(v, "%d", n); err != nil {
				return fmt.Errorf("tag %s: %q is not a number", k, v)
			}
			continue
		}
		if t.User == nil {
			t.User = map[string]string{}
		}
		t.User[k] = v
	}
	return nil
}

// chooseAdvertise sets the address under which other nodes reach a node that listens on all interfaces.
func chooseAdvertise(cfg *config.Config) error {
	host, port, err := net.SplitHostPort(cfg.Listen)
	if err != nil {
		return fmt.Errorf("--listen %s: want HOST:PORT", cfg.Listen)
	}
	if cfg.Advertise != "" {
		return nil
	}
	if ip := net.ParseIP(host); host != "" && (ip == nil || !ip.IsUnspecified()) {
		return nil
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("find this host's address: %w: give one with --advertise", err)
	}
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			cfg.Advertise = net.JoinHostPort(n.IP.String(), port)
			return nil
		}
	}
	return errors.New("this host has no address that others could reach: give one with --advertise HOST:PORT")
}

// checkHost returns all problems that would stop the node later, and changes nothing. With adopt, PostgreSQL's port may
// be in use.
func checkHost(cfg config.Config, adopt bool) (pghost.Tools, error) {
	full := cfg.Complete()
	full.Node.ID = "00000000-0000-4000-8000-000000000000" // The real id is generated later.
	var errs []error
	if err := full.Validate(); err != nil {
		errs = append(errs, err)
	}
	hasServer := !cfg.Node.Arbiter
	var tools pghost.Tools
	if hasServer {
		var err error
		tools, err = pghost.FindTools(full.PostgreSQL.BinDir)
		errs = append(errs, err)
	}
	ports := [][2]string{{"--listen", full.Listen}, {"--api", full.API.Listen}}
	for kind, addr := range full.Proxy.Listeners() {
		ports = append(ports, [2]string{"--proxy-" + kind, addr})
	}
	if hasServer && !adopt {
		ports = append(ports, [2]string{"--pg-listen", full.PostgreSQL.Listen})
	}
	for _, l := range ports {
		ln, err := net.Listen("tcp", l[1]) //nolint:noctx // only tests whether the port is free
		if err != nil {
			errs = append(errs, config.ListenError(err, l[0], l[1]))
			continue
		}
		errs = append(errs, ln.Close())
	}
	if hasServer && !adopt { // An adopted directory works as it is; its owner gets a note.
		errs = append(errs, datadir.CheckNotMountPoint(full.PostgreSQL.User, full.PostgreSQL.DataDir))
	}
	errs = append(errs, cmp.Or(identity.CheckFolders(full), checkWritable(full.StateDir)))
	return tools, errors.Join(errs...)
}

// checkWritable returns an error unless dir, or its nearest existing parent, can be written.
func checkWritable(dir string) error {
	for p := dir; ; p = filepath.Dir(p) {
		st, err := os.Stat(p)
		if errors.Is(err, fs.ErrNotExist) && p != "/" {
			continue
		}
		if err != nil {
			return fmt.Errorf("state directory %s: %w", dir, err)
		}
		if !st.IsDir() {
			return fmt.Errorf("state directory %s: %s is not a directory", dir, p)
		}
		probe, err := os.CreateTemp(p, ".matriarch-probe-")
		if err != nil {
			return fmt.Errorf("state directory %s: %s cannot be written: %w: run as root, "+
				"or choose another with --state-dir", dir, p, err)
		}
		return errors.Join(probe.Close(), os.Remove(probe.Name()))
	}
}

// checkNotMember returns an error if the host already belongs to a cluster.
func checkNotMember(dir identity.Dir) error {
	if !dir.Exists() {
		return nil
	}
	id, err := dir.Load()
	if err != nil {
		return err
	}
	return fmt.Errorf("this host is node %s of cluster %s already (state directory %s): nothing was changed", id.Name,
		id.ClusterID, dir)
}

// saveConfig writes the node's configuration file, and creates its directory if necessary.
func saveConfig(cfg config.Config, path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // the file itself is private
		return fmt.Errorf("make the configuration's directory: %w", err)
	}
	return cfg.Save(path)
}
