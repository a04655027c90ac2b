package inspect

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
)

func connectionFlags() []cli.Flag {
	return []cli.Flag{
		cmdutil.GroupFlag("with Citus, connect to group `G`"),
		cmdutil.BoolFlag("standby", "connect to a standby, or to the primary if there is none"),
		cmdutil.StringFlag("node", "connect to the server of this `NODE`, whatever its role"),
		cmdutil.StringFlag("site", "use the nodes of this `SITE` (default: the active site)"),
	}
}

func dsnCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "dsn", Usage: "print the connection string of the primary", ArgsUsage: "[DATABASE]",
		Description: "With --gateway, the string is for any driver on a host that runs 'matriarch gateway', " +
			"and a hint gives that command's arguments. " +
			"Otherwise it is for libpq, and lists the primary and its standbys, so it stays valid after a failover. " +
			"It names their proxies, if they have any. --node and --direct name PostgreSQL itself. " +
			"For bulk loads, append tcp_user_timeout=0.\n" +
			"Example:\n   matriarch dsn --gateway --format uri app\n   psql \"$(matriarch dsn app) user=anna\"",
		Flags: append(connectionFlags(),
			cmdutil.StringFlag("format", "print the string in this `FORMAT`: keywords (the default), uri or jdbc"),
			cmdutil.BoolFlag("gateway", "connect through 'matriarch gateway' on the application's host"),
			cmdutil.BoolFlag("any-group", "with Citus, connect directly to a random primary (needs libpq 16)"),
			cmdutil.BoolFlag("direct", "bypass the proxies, for client certificates or access rules by address")),
		Action: f.ClusterAction(printDSN),
	}
}

func psqlCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "psql", Usage: "open psql on the primary", ArgsUsage: "[DATABASE] [-- PSQL'S OPTIONS]",
		Description: "Run by root on a node, it connects as the superuser, or with --user as that role, " +
			"with the role's own password. From elsewhere it connects as psql itself would, " +
			"and needs network access to PostgreSQL. Write a name that begins with a hyphen as -- NAME --.\n" +
			"Example:\n   matriarch psql\n" +
			"   matriarch psql --standby app -- -c 'SELECT count(*) FROM orders'",
		Flags: append(connectionFlags(),
			&cli.StringFlag{Name: "user", Aliases: []string{"U"}, Usage: "connect as this `ROLE`"}),
		Action: f.Action(execPsql),
	}
}

func printDSN(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	format := cmp.Or(c.String("format"), "keywords")
	formatURL, isURL := urlFormats[format]
	if !isURL && format != "keywords" {
		return cmdutil.Usagef("invalid value %q for --format:\nHINT: use keywords, uri or jdbc", format)
	}
	if c.Bool("any-group") && (c.IsSet("group") || c.IsSet("node") || c.Bool("standby")) {
		return cmdutil.Usagef("cannot use --any-group with --group, --node or --standby")
	}
	build := buildMultiHostConninfo
	if c.Bool("gateway") {
		build = buildGatewayConninfo
	}
	conninfo, err := build(c, f, st)
	if err != nil {
		return err
	}
	if mode := os.Getenv("PGSSLMODE"); mode != "" { // The string would override this variable, which may be stricter.
		conninfo["sslmode"] = mode
	}
	if !isURL {
		return f.Print(conninfo, func(w tty.Stream) { fmt.Fprintln(w, conninfo) })
	}
	if format == "jdbc" && !c.Bool("gateway") {
		fmt.Fprintln(f.Err, "With this URL, sessions hang if their host loses power. "+
			"To prevent that, run 'matriarch gateway' and use --gateway.")
	}
	url := formatURL(conninfo)
	return f.Print(map[string]string{"url": url}, func(w tty.Stream) { fmt.Fprintln(w, url) })
}

// buildMultiHostConninfo returns a connection string with which libpq finds a server, and notices a lost host.
func buildMultiHostConninfo(c *cli.Context, f *cmdutil.Factory, st view.Status) (pgformat.Conninfo, error) {
	usesProxies := !c.Bool("direct") && c.String("node") == "" && !c.Bool("any-group")
	conninfo, err := buildConninfo(c, f, st, c.Args().First(), usesProxies)
	if err != nil {
		return nil, err
	}
	if c.Bool("any-group") {
		conninfo["load_balance_hosts"] = "random"
	}
	// The kernel sends no keepalives while data is unacknowledged, so a query sent to a lost host needs this timeout.
	// "matriarch psql" omits it, because it also ends a COPY whose server does not read for that long.
	conninfo["tcp_user_timeout"] = "5000"
	conninfo["sslmode"] = chooseSSLMode(st.State.Cluster.Settings)
	return conninfo, nil
}

// findProxyAddress returns the address of the node's port for the primary, or with --standby for the standbys.
func findProxyAddress(c *cli.Context, n fsm.Node) string {
	if c.Bool("standby") {
		return n.Proxy.StandbyAddress
	}
	return n.Proxy.Address
}

func chooseDatabase(s *fsm.State, requested string) string {
	return cmp.Or(requested, cmp.Or(s.Cluster.Settings.Databases...), "postgres")
}

// chooseSSLMode requires TLS if the servers are known to offer it.
func chooseSSLMode(s fsm.Settings) string {
	if s.PostgresTLS == fsm.LinksOff { // An adopted server may have no certificate.
		return "prefer"
	}
	return "require"
}

// buildConninfo returns a libpq connection string that lists a group's servers, the primary first. It omits a former
// primary that is not fenced, because that server may still accept writes.
func buildConninfo(
	c *cli.Context, f *cmdutil.Factory, st view.Status, database string, usesProxies bool,
) (pgformat.Conninfo, error) {
	id := cmdutil.GroupOrFirst(c, st.State)
	if st.Superseded != nil && len(st.State.StandbyNodes()) > 0 {
		return nil, message.Errorf("this node's cluster has been replaced:\nHINT: run the command on %s",
			st.Superseded.Node)
	}
	servers := st.State.Members(id)
	if c.Bool("any-group") {
		servers = slices.DeleteFunc(st.State.Servers(), func(n fsm.Node) bool {
			return st.State.Groups[n.Group].Retired || st.State.Groups[n.Group].Lost
		})
	}
	// After a site failover, the addresses of both sites could lead to two primaries.
	servers = slices.DeleteFunc(servers, func(n fsm.Node) bool {
		if c.IsSet("site") {
			return st.IsUnfenced(n) || n.Site.String() != c.String("site")
		}
		return st.IsUnfenced(n) || st.State.IsPassive(n)
	})
	if c.IsSet("site") && len(servers) == 0 {
		return nil, fmt.Errorf("%s has no server at site %s", st.State.Label(id), c.String("site"))
	}
	if name := c.String("node"); name != "" {
		if c.IsSet("group") || c.Bool("standby") {
			return nil, cmdutil.Usagef("cannot use --node with --group or --standby")
		}
		n, err := cmdutil.FindServer(st.State, name)
		if err != nil {
			return nil, err
		}
		servers = []fsm.Node{n}
	}
	isPrimary := func(n fsm.Node) bool { return n.ID == st.State.Groups[id].Lease.Holder }
	if i := slices.IndexFunc(servers, isPrimary); i > 0 {
		servers = slices.Concat(servers[i:i+1], servers[:i], servers[i+1:])
	}
	// A server without a proxy stays in the list, because it may be the primary after all the others have failed.
	var proxies, direct, hosts, ports []string
	for _, n := range servers {
		if address := findProxyAddress(c, n); usesProxies && id == 0 && address != "" {
			proxies = append(proxies, address)
		} else {
			direct = append(direct, n.Postgres)
		}
	}
	for _, address := range slices.Concat(proxies, direct) {
		host, port, err := net.SplitHostPort(address)
		if err == nil {
			hosts, ports = append(hosts, host), append(ports, port)
		}
	}
	if len(hosts) == 0 {
		return nil, fmt.Errorf("%s: group %d has no server: %s", f.Command, id, view.GroupNames(view.NewCluster(st)))
	}
	conninfo := pgformat.Conninfo{
		"host": strings.Join(hosts, ","), "port": strings.Join(ports, ","),
		"target_session_attrs": targetSessionAttrs(c, st.State, id), "connect_timeout": "2",
		"keepalives_idle": "1", "keepalives_interval": "1", "keepalives_count": "4",
	}
	conninfo["dbname"] = chooseDatabase(st.State, database)
	if len(proxies) > 0 { // A proxy holds new clients in a switchover, and two attempts outlast the usual pause.
		conninfo["connect_timeout"] = "4"
	}
	return conninfo, nil
}

// targetSessionAttrs returns the value of libpq's target_session_attrs that the command's flags ask for. For "matriarch
// psql" it returns "primary" instead of "read-write" if a parameter makes the primary read-only. libpq would otherwise
// reject the primary, and the operator could not connect to correct the parameter.
func targetSessionAttrs(c *cli.Context, s *fsm.State, id fsm.GroupID) string {
	switch g := s.Groups[id]; {
	case c.String("node") != "":
		return "any"
	case c.Bool("standby"):
		return "prefer-standby"
	case c.Command.Name == "psql" && g.IsOpen() && s.Nodes[g.Lease.Holder].Report.IsReadOnly():
		return "primary"
	}
	return "read-write"
}

// execPsql replaces this process with psql, so that signals and the exit code are psql's. On a node it connects as the
// superuser unless --user is given.
func execPsql(c *cli.Context, f *cmdutil.Factory) error {
	database, args := "", c.Args().Slice()
	if len(args) > 1 && args[1] == "--" { // The parser has removed the first "--" of "-- NAME --".
		database, args = args[0], args[2:]
	} else if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		database, args = args[0], args[1:]
	}
	if _, err := os.Stat(f.ConfigFile); err != nil && c.IsSet("c") && f.ConfigFile != os.Getenv("MATRIARCH_CONFIG") {
		return cmdutil.Usagef("there is no configuration file %q: psql's own -c must follow --", f.ConfigFile)
	}
	target, err := f.Target()
	if err != nil {
		return err
	}
	for _, arg := range args {
		if strings.HasPrefix(arg, "-d") || strings.HasPrefix(arg, "--dbname") {
			return cmdutil.Usagef("cannot pass -d to psql, as it would replace the connection string:" +
				"\nHINT: name the database before --")
		}
	}
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	conninfo, err := buildConninfo(c, f, st, database, false) // The superuser's certificate cannot pass a proxy.
	if err != nil {
		return err
	}
	env, cfg := os.Environ(), target.Node
	if user := c.String("user"); user != "" {
		conninfo["user"] = user
	} else if target.User == nil {
		if err := f.RefuseArbiter(cfg); err != nil {
			return message.Errorf("%w,\nHINT: or name a role with --user", err)
		}
		pg, err := serverconfig.Load(cfg, statedir.Dir(cfg.StateDir))
		if err != nil {
			return message.Errorf("psql: %w:\nHINT: only root connects as the superuser; name a role with --user", err)
		}
		options := pg.SuperuserTLSOptions()
		if st.State.Cluster.Settings.PostgresTLS == fsm.LinksOff &&
			slices.ContainsFunc(st.State.Servers(), hasUnverifiableCertificate) {
			// SCRAM then proves the server's identity, and the password is never sent.
			options = pgformat.Conninfo{"sslmode": "require", "channel_binding": "require"}
		}
		maps.Copy(conninfo, options)
		conninfo["user"] = pg.Superuser
		if !pg.TLS || pgformat.Security(st.State.Cluster.Settings.PostgresTLS).AllowsPasswords() {
			env = append(env, "PGPASSWORD="+pg.SuperuserPassword)
		}
	}
	path, err := findPsql(cfg.PostgreSQL.BinDir)
	if err != nil {
		return err
	}
	argv := append([]string{"psql", "-d", conninfo.String()}, args...)
	return syscall.Exec(path, argv, env) //nolint:gosec // the user's arguments
}

// hasUnverifiableCertificate reports whether a server presents a certificate that no known CA has signed for its
// address, as an adopted server with Debian's self-signed certificate does.
func hasUnverifiableCertificate(n fsm.Node) bool {
	return slices.Contains(n.Report.Conditions, fsm.OperatorCertificate.With(true))
}

// findPsql returns the path of psql, from binDir if possible and otherwise from PATH. When the process runs as root,
// findPsql skips a binary that another account, such as postgres, can replace, because that account could use it to
// become root.
func findPsql(binDir string) (string, error) {
	var refusal error
	for _, name := range []string{filepath.Join(binDir, "psql"), "psql"} {
		path, err := exec.LookPath(name)
		if err != nil {
			continue
		}
		refusal = osuser.CheckOnlyRootCanChange(path)
		if refusal == nil {
			return path, nil
		}
	}
	if refusal != nil {
		return "", fmt.Errorf("psql: %w", refusal)
	}
	return "", message.Errorf("psql: %w:\nHINT: install PostgreSQL's client programs", exec.ErrNotFound)
}
