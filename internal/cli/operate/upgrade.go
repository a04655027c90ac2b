package operate

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func upgradeCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "upgrade", Usage: "upgrade PostgreSQL or Citus, or finish an upgrade of Matriarch",
		Description: "Until an upgrade of Matriarch is finished, nodes may run different versions, and may be " +
			"downgraded.\nExample:\n   matriarch upgrade status",
		Subcommands: []*cli.Command{
			{
				Name: "status", Usage: "show each node's version",
				Description: "Shows each node's Matriarch version, the protocol version that it supports, and the " +
					"protocol version that the cluster uses.\nExample:\n   matriarch upgrade status --output json",
				Action: f.ClusterAction(showUpgrade),
				Flags:  []cli.Flag{cmdutil.GridFlag(versionHeader)},
			},
			{
				Name: "finish", Usage: "enable the features that every node's binary supports",
				Description: "Afterwards, older binaries can no longer run in the cluster: they exit with an error. " +
					"The command is refused while a node runs an older binary.\nExample:\n   matriarch upgrade finish",
				Action: f.ProcedureAction(finishUpgrade),
			},
			upgradeCitusCommand(f),
			upgradePostgresCommand(f),
		},
	}
}

var versionHeader = []string{"Member", "Version", "Protocol", "PostgreSQL"}

func showUpgrade(_ *cli.Context, f *cmdutil.Factory, st view.Status) error {
	u := view.NewUpgrade(st.State)
	return f.Print(u, func(w tty.Stream) {
		var rows [][]string
		for _, n := range u.Nodes {
			postgres := ""
			if n.Postgres != 0 {
				postgres = strconv.Itoa(n.Postgres)
			}
			rows = append(rows, []string{n.Name, n.Version, strconv.Itoa(n.Protocol), postgres})
		}
		slices.SortFunc(rows, func(a, b []string) int { return strings.Compare(a[0], b[0]) })
		render.Grid(w, versionHeader, rows, "Protocol")
		if u.Postgres.ID != "" {
			w.Linef("Major upgrade: %s.", view.DescribeMajorUpgrade(u.Postgres))
			fmt.Fprint(w, view.DescribeUpgradedBackups(st.State))
		}
		if u.IsUnfinished() {
			fmt.Fprintf(w, "The cluster uses protocol version %d, and every node supports version %d.\nNodes can "+
				"still be downgraded. To finish the upgrade, run: matriarch upgrade finish\n",
				u.ClusterVersion, u.CommonVersion)
		} else {
			fmt.Fprintf(w, "The cluster uses protocol version %d: nothing to finish.\n", u.ClusterVersion)
		}
	})
}

// finishUpgrade ends a rolling upgrade of Matriarch. It raises the version of the Raft commands that the cluster uses
// to the newest version that all nodes support.
func finishUpgrade(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	u := view.NewUpgrade(st.State)
	if !u.IsUnfinished() {
		return f.Done("nothing to finish: the cluster uses protocol version %d, the newest that all nodes support",
			u.ClusterVersion)
	}
	set := fsm.ProtocolSet{Version: u.CommonVersion}
	effect := fmt.Sprintf("The cluster switches from version %d to %d of Matriarch's node-to-node protocol. "+
		"Nodes cannot be downgraded afterwards.", u.ClusterVersion, u.CommonVersion)
	if u.ClusterVersion < fsm.StrictAutoProtocol && u.CommonVersion >= fsm.StrictAutoProtocol {
		f.Ops.Notify("From this protocol version on, a primary with two or more standbys does not commit alone. " +
			"To allow that, run 'matriarch config set strict=false' afterwards.")
	}
	if err := f.StopIfDryRun(c.Context, effect, set); err != nil {
		return err
	}
	if err := f.Ops.Submit(c.Context, set); err != nil {
		return err
	}
	return f.Done("the cluster now uses protocol version %d; binaries that do not support it can no longer run in "+
		"the cluster", u.CommonVersion)
}
