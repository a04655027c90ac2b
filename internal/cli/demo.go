package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/demo"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func demoCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "demo", Usage: "run a seven-node cluster on this machine, and demonstrate failovers",
		Description: "Without a subcommand, runs the whole demo: starts a cluster on loopback addresses, writes to " +
			"it, kills the postmaster of a worker's primary and then a whole coordinator node, counts the rows, " +
			"switches the coordinator over under a connected client, and removes the cluster. The exit code is 1 " +
			"if any acknowledged write is missing, or if that client gets an error.\n" +
			"Example:\n   matriarch demo\n   matriarch demo up && matriarch demo kill work1-1",
		Flags:  demoFlags(cmdutil.BoolFlag("keep", "leave the nodes running at the end")),
		Before: cmdutil.RefuseContext,
		Action: withDemo(f, func(c *cli.Context, _ *cmdutil.Factory, d *demo.Demo) error {
			if c.Args().First() != "" {
				return unknownCommandError(c)
			}
			return d.Show(c.Context, c.Bool("keep"))
		}),
		Subcommands: append(demoClusterCommands(f), demoNodeCommands(f)...),
	}
}

func demoClusterCommands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		{
			Name: "up", Usage: "start all nodes and wait until they are healthy",
			Description: "Creates the nodes with the same commands that you would use on real hosts.\n" +
				"Example:\n   matriarch demo up --dir /var/tmp/demo",
			Flags:  demoFlags(cmdutil.BoolFlag("keep", "start the existing nodes of the demo directory")),
			Action: withDemo(f, startDemo),
		},
		{
			Name: "down", Usage: "kill all nodes and delete the demo directory",
			Description: "Kills all processes of the demo. With --keep, stops them cleanly and keeps the files.\n" +
				"Example:\n   matriarch demo down",
			Flags: demoFlags(cmdutil.BoolFlag("keep", "stop cleanly and keep the files, for 'up --keep'")),
			Action: withDemo(f, func(c *cli.Context, f *cmdutil.Factory, d *demo.Demo) error {
				if f.DryRun {
					effect := "All nodes of the demo are killed, and its directory is deleted."
					if c.Bool("keep") {
						effect = "All nodes of the demo are stopped cleanly, and their files stay."
					}
					return dryRunDemo(c, f, d, effect)
				}
				return d.Down(c.Context, c.Bool("keep"))
			}),
		},
		{
			Name: "status", Usage: "show the addresses, directories and processes of the nodes",
			Description: "Shows each node's group, address, directories and log file, and the process IDs of its " +
				"agent, sentinel and postmaster (0 or - if not running).\n" +
				"Example:\n   matriarch demo status --output json",
			Flags:  demoFlags(cmdutil.GridFlag(demoHeader)),
			Action: withDemo(f, showDemo),
		},
	}
}

func demoNodeCommands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		{
			Name: "start", Usage: "start a node", ArgsUsage: "NODE", Flags: demoFlags(),
			Description: "Starts the node's agent, which starts the sentinel and PostgreSQL.\n" +
				"Example:\n   matriarch demo start work1-1",
			Action: withDemo(f, func(c *cli.Context, _ *cmdutil.Factory, d *demo.Demo) error {
				return d.Start(c.Args().First())
			}),
		},
		{
			Name: "stop", Usage: "stop a node cleanly", ArgsUsage: "NODE", Flags: demoFlags(),
			Description: "Stops PostgreSQL, then agent and sentinel.\nExample:\n   matriarch demo stop work1-1",
			Action: withDemo(f, func(c *cli.Context, f *cmdutil.Factory, d *demo.Demo) error {
				if f.DryRun {
					return dryRunDemo(c, f, d, "Node "+c.Args().First()+" is stopped cleanly.")
				}
				return d.Stop(c.Context, c.Args().First())
			}),
		},
		{
			Name: "kill", Usage: "kill a node with SIGKILL", ArgsUsage: "NODE",
			Description: "Kills all processes of the node at the same time: agent, sentinel and PostgreSQL.\n" +
				"Example:\n   matriarch demo kill work1-1\n   matriarch demo kill work1-1 --only postmaster",
			Flags: demoFlags(cmdutil.StringFlag("only", "kill one process: `agent`, sentinel or postmaster")),
			Action: withDemo(f, func(c *cli.Context, f *cmdutil.Factory, d *demo.Demo) error {
				if f.DryRun {
					victim := cmp.Or(c.String("only"), "agent, sentinel and PostgreSQL")
					return dryRunDemo(c, f, d, "SIGKILL is sent to the "+victim+" of node "+c.Args().First()+".")
				}
				return d.Kill(c.Args().First(), c.String("only"))
			}),
		},
	}
}

// withDemo returns a CLI action that calls action with the demo cluster in the directory --dir. Ctrl-C cancels
// c.Context instead of ending the process, so that the demo can clean up.
func withDemo(f *cmdutil.Factory, action func(*cli.Context, *cmdutil.Factory, *demo.Demo) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		exe, err := os.Executable()
		dir, dirErr := filepath.Abs(c.String("dir"))
		if err := cmp.Or(err, dirErr); err != nil {
			return fmt.Errorf("demo: %w", err)
		}
		out := f.Out
		if !f.IsTable() {
			out = f.Err // Standard output takes only the result.
		}
		c.Context = f.CancelOnInterrupt(c.Context)
		return action(c, f, demo.New(demo.Config{
			Dir: dir, Exe: exe, PGBin: c.String("pg-bin"), Out: tty.Of(out).Writer,
			PrintCluster: func(w io.Writer, cluster view.Cluster) { render.List(tty.Of(w).Colored(f.Color), cluster) },
		}))
	}
}

// dryRunDemo implements --dry-run for the demo commands. It checks that the demo cluster exists, and that the node in
// the command's argument, if any, belongs to it. It then prints the text effect, which says what the command would do.
func dryRunDemo(c *cli.Context, f *cmdutil.Factory, d *demo.Demo, effect string) error {
	nodes, err := d.Status(c.Context)
	if err != nil {
		return err
	}
	name := c.Args().First()
	if name != "" && !slices.ContainsFunc(nodes, func(n demo.NodeStatus) bool { return n.Name == name }) {
		return message.Errorf("the demo has no node %q:\nHINT: see 'matriarch demo status'", name)
	}
	return f.StopIfDryRun(c.Context, effect)
}

func startDemo(c *cli.Context, f *cmdutil.Factory, d *demo.Demo) error {
	took, err := d.Up(c.Context, c.Bool("keep"))
	switch {
	case errors.Is(err, demo.ErrExists):
		return err
	case err != nil:
		return message.Errorf("%w;\nHINT: run 'matriarch demo down' to remove the nodes that were started", err)
	}
	fmt.Fprintf(f.Err, "all nodes are healthy and registered after %.1f s\n", took.Seconds())
	return nil
}

func showDemo(c *cli.Context, f *cmdutil.Factory, d *demo.Demo) error {
	nodes, err := d.Status(c.Context)
	if err != nil {
		return err
	}
	return f.Print(nodes, func(w tty.Stream) { renderDemo(w, nodes) })
}

func demoFlags(more ...cli.Flag) []cli.Flag {
	return append([]cli.Flag{
		&cli.StringFlag{
			Name: "dir", Usage: "`DIR` for all files of the demo", Value: defaultDemoDir(),
			DefaultText: "matriarch-demo in $TMPDIR or /var/tmp",
		},
		&cli.StringFlag{
			Name: "pg-bin", Usage: "`DIR` of PostgreSQL's programs", DefaultText: "the distribution's",
			EnvVars: []string{"MATRIARCH_PG_BIN"},
		},
	}, more...)
}

func defaultDemoDir() string {
	if tmp := os.Getenv("TMPDIR"); filepath.IsAbs(tmp) {
		return filepath.Join(tmp, "matriarch-demo")
	}
	return "/var/tmp/matriarch-demo"
}

var demoHeader = []string{
	"Group", "Node", "PostgreSQL", "API", "Agent", "Sentinel", "Postmaster", "Role", "State", "Directory",
}

func renderDemo(w tty.Stream, nodes []demo.NodeStatus) {
	var rows [][]string
	for _, n := range nodes {
		rows = append(rows, []string{
			strconv.Itoa(n.Group), n.Name, n.Postgres, "http://" + n.API, formatPID(n.Pids.Agent),
			formatPID(n.Pids.Sentinel), formatPID(n.Pids.Postmaster), n.Role, n.State, n.Dir,
		})
	}
	render.Grid(w, demoHeader, rows, "Group", "Agent", "Sentinel", "Postmaster")
	fmt.Fprintln(w, "Proxy ports on every node: 6433 for the coordinator's primary, 6434 for any worker's primary, "+
		"6435 for the coordinator's standbys.")
}

func formatPID(pid int) string { return cmp.Or(render.UnlessZero(pid), "-") }
