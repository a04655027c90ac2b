package inspect

import (
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func listCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "show all members with role, state and lag",
		Description: "Shows the cluster as the Raft leader knows it, or as another node does if there is no leader.\n" +
			"Terminals that are 120 or 200 characters wide show more columns. Piped output has the full table.\n" +
			"Example:\n   matriarch list --watch\n   matriarch list --output json",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("with Citus, show only group `G`"), cmdutil.ColumnsFlag(render.MemberColumns.Names()),
			&cli.BoolFlag{
				Name: "watch", Aliases: []string{"W"},
				Usage: "redraw the list until Ctrl-C is pressed; if piped, print a line for each change",
			},
			&cli.Float64Flag{
				Name: "interval", Aliases: []string{"w"}, Usage: "like --watch, refreshing every `SECONDS`", Value: 2,
			},
		},
		Action: func(c *cli.Context) error {
			seconds := c.Float64("interval")
			interval := time.Duration(seconds * float64(time.Second))
			if interval < 100*time.Millisecond || interval > time.Hour {
				return cmdutil.Usagef("--interval must be between 0.1 and 3600 seconds, not %v", seconds)
			}
			if c.Bool("watch") || c.IsSet("interval") {
				return watchCluster(c.Context, f, cmdutil.Group(c), interval)
			}
			return printView(c, f, render.List)
		},
	}
}

// printView reads the cluster's status from the Raft leader, restricts it to --group if that flag is given, and prints
// it. The function renderTable produces the text format.
func printView(c *cli.Context, f *cmdutil.Factory, renderTable func(tty.Stream, view.Cluster)) error {
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	cluster, err := cmdutil.ViewGroup(st, cmdutil.Group(c))
	if err != nil {
		return err
	}
	return f.Print(cluster, func(w tty.Stream) { renderTable(w, cluster) })
}
