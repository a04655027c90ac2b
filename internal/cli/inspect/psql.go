package inspect

import (
	"fmt"
	"io"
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
	"matriarch/internal/account"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/identity"
	"matriarch/internal/postgres"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
)

func connectionFlags() []cli.Flag {
	return []cli.Flag{
		cmdutil.GroupFlag("of group"),
		&cli.BoolFlag{Name: "standby", Usage: "to a standby, while there is one"},
		&cli.StringFlag{Name: "node", Usage: "to the server of this `NODE`, whatever its role"},
	}
}

func dsnVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "dsn", Usage: "print the connection string of a group's primary", ArgsUsage: "[DATABASE]", Category: "Look",
		Description: "It names all servers of the group, so that it leads to the primary whichever of them that is. Programs that use libpq take it as it is.\n" +
			"Example:\n   matriarch dsn app\n   psql \"$(matriarch dsn --group 1 app) user=anna\"",
		Flags: connectionFlags(),
		Action: func(c *cli.Context) error {
			args := c.Args().Slice()
			cl, err := f.Client()
			if err != nil {
				return err
			}
			ci, err := serversOf(c, f, cl, args)
			if err != nil {
				return err
			}
			return f.Print(ci, func(w io.Writer) { fmt.Fprintln(w, ci) })
		},
	}
}

func psqlVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "psql", Usage: "open psql on a group's primary", ArgsUsage: "[DATABASE] [-- PSQL'S OPTIONS]", Category: "Look",
		Description: "For root on a node: it connects as the superuser, or with --user as that role, with the role's own password. From elsewhere it connects as psql itself would, and has to reach PostgreSQL.\n" +
			"Example:\n   matriarch psql\n   matriarch psql --group 1 --standby app -- -c 'SELECT count(*) FROM orders'",
		Flags: append(connectionFlags(), &cli.StringFlag{Name: "user", Aliases: []string{"U"}, Usage: "connect as this `ROLE`"}),
		Action: func(c *cli.Context) error {
			at, err := f.Target()
			if err != nil {
				return err
			}
			var database []string
			more := c.Args().Slice()
			if len(more) > 0 && !strings.HasPrefix(more[0], "-") {
				database, more = more[:1], more[1:]
			}
			if slices.ContainsFunc(more, func(o string) bool { return strings.HasPrefix(o, "-d") || strings.HasPrefix(o, "--dbname") }) {
				return cmdutil.Usagef("psql's -d would lead to another server: name the database before the --")
			}
			cl, err := f.Client()
			if err != nil {
				return err
			}
			ci, err := serversOf(c, f, cl, database)
			if err != nil {
				return err
			}
			return psql(c, f, at, ci, more)
		},
	}
}

// serversOf is the way to a group's servers. The primary comes first, and a former one that may run beside it is left out: both would take writes.
func serversOf(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, database []string) (pgconf.Conninfo, error) {
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return nil, err
	}
	id := fsm.GroupID(max(c.Int("group"), 0))
	servers := slices.DeleteFunc(st.State.Members(id), st.Unfenced)
	if name := c.String("node"); name != "" {
		if c.IsSet("group") || c.Bool("standby") {
			return nil, cmdutil.Usagef("--node excludes --group and --standby")
		}
		n, err := cmdutil.FindServer(st.State, name)
		if err != nil {
			return nil, err
		}
		servers = []fsm.Node{n}
	}
	primary := func(n fsm.Node) int {
		if n.ID == st.State.Groups[id].Lease.Holder {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(servers, func(a, b fsm.Node) int { return primary(a) - primary(b) })
	var hosts, ports []string
	for _, n := range servers {
		host, port, err := net.SplitHostPort(n.Postgres)
		if err == nil {
			hosts, ports = append(hosts, host), append(ports, port)
		}
	}
	if len(hosts) == 0 {
		return nil, fmt.Errorf("%s: group %d has no server: %s", f.Command, id, render.GroupNames(view.NewCluster(st)))
	}
	ci := pgconf.Conninfo{"host": strings.Join(hosts, ","), "port": strings.Join(ports, ","), "target_session_attrs": sessionKind(c, f, st.State, id), "connect_timeout": "3"}
	switch all := st.State.Cluster.Settings.Databases; {
	case len(database) > 0:
		ci["dbname"] = database[0]
	case len(all) > 0:
		ci["dbname"] = all[0]
	default:
		ci["dbname"] = "postgres"
	}
	return ci, nil
}

// sessionKind is the value of target_session_attrs. psql has to reach a read-only primary, since the setting is corrected there.
func sessionKind(c *cli.Context, f *cmdutil.Factory, s *fsm.State, id fsm.GroupID) string {
	switch g := s.Groups[id]; {
	case c.String("node") != "":
		return "any"
	case c.Bool("standby"):
		return "prefer-standby"
	case f.Command == "psql" && g.Opened() && s.Nodes[g.Lease.Holder].Report.IsReadOnly():
		return "primary"
	}
	return "read-write"
}

func psql(c *cli.Context, f *cmdutil.Factory, at cmdutil.Target, ci pgconf.Conninfo, more []string) error {
	env, cfg := os.Environ(), at.Node
	if user := c.String("user"); user != "" {
		ci["user"] = user
	} else if at.User == nil {
		if err := f.RefuseArbiter(cfg); err != nil {
			return fmt.Errorf("%w, or name a role with --user", err)
		}
		pg, err := postgres.ConfigOf(cfg, identity.Dir(cfg.StateDir))
		if err != nil {
			return fmt.Errorf("psql: %w: only root connects as the superuser; name a role with --user", err)
		}
		maps.Copy(ci, pg.SuperuserLink())
		ci["user"] = pg.Superuser
		env = append(env, "PGPASSWORD="+pg.SuperuserPassword) // for servers that go by passwords still
	}
	path, err := findPsql(cfg.PostgreSQL.BinDir)
	if err != nil {
		return err
	}
	// In our place, so that signals and exit codes are psql's.
	return syscall.Exec(path, append([]string{"psql", "-d", ci.String()}, more...), env) //nolint:gosec // the person's own words
}

// findPsql prefers the psql in binDir to the one in PATH. Root runs no psql that another account, such as PostgreSQL's,
// can replace.
func findPsql(binDir string) (string, error) {
	var refusal error
	for _, name := range []string{filepath.Join(binDir, "psql"), "psql"} {
		path, err := exec.LookPath(name)
		if err != nil {
			continue
		}
		if refusal = account.CheckOnlyRootCanChange(path); refusal == nil {
			return path, nil
		}
	}
	if refusal != nil {
		return "", fmt.Errorf("psql: %w", refusal)
	}
	return "", fmt.Errorf("psql: %w: install PostgreSQL's client programs", exec.ErrNotFound)
}
