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
	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func upgradeCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "upgrade", Usage: "see and finish the upgrade of matriarch itself",
		Description: "Nodes may run two versions side by side, and go back, until the upgrade is finished.\n" +
			"Example:\n   matriarch upgrade status",
		Subcommands: []*cli.Command{
			{
				Name: "status", Usage: "show each node's version",
				Description: "Shows each node's binary, the command version that it knows, " +
					"and the one the cluster works with.\nExample:\n   matriarch upgrade status --output json",
				Action: f.ClusterAction(showUpgrade),
				Flags:  []cli.Flag{cmdutil.GridFlag(versionHeader)},
			},
			{
				Name: "finish", Usage: "enable the features that every node's binary supports",
				Description: "From then on older binaries cannot take part any more: they stop and say so. " +
					"Refused while a node's binary is older.\nExample:\n   matriarch upgrade finish",
				Action: f.ProcedureAction(finishUpgrade),
			},
		},
	}
}

var versionHeader = []string{"Member", "Version", "Knows commands"}

func showUpgrade(_ *cli.Context, f *cmdutil.Factory, st view.Status) error {
	u := view.NewUpgrade(st.State)
	return f.Print(u, func(w tty.Stream) {
		var rows [][]string
		for _, n := range u.Nodes {
			rows = append(rows, []string{n.Name, n.Version, strconv.Itoa(n.Protocol)})
		}
		slices.SortFunc(rows, func(a, b []string) int { return strings.Compare(a[0], b[0]) })
		render.Grid(w, versionHeader, rows, "Knows commands")
		if u.IsUnfinished() {
			fmt.Fprintf(w, "The cluster works with command version %d; every node knows %d.\n"+
				"Each node may still go back to its older binary. To end that: matriarch upgrade finish\n",
				u.ClusterVersion, u.CommonVersion)
		} else {
			fmt.Fprintf(w, "The cluster works with command version %d: nothing to finish.\n", u.ClusterVersion)
		}
	})
}

func finishUpgrade(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	if u := view.NewUpgrade(st.State); u.IsUnfinished() {
		effect := fmt.Sprintf("The cluster switches from protocol version %d to %d. Nodes cannot be downgraded "+
			"afterwards.", u.ClusterVersion, u.CommonVersion)
		if err := f.StopIfDryRun(c.Context, effect, fsm.ProtocolSet{Version: u.CommonVersion}); err != nil {
			return err
		}
	}
	version, isRaised, err := ops.FinishUpgrade(c.Context, f.Ops, st.State)
	switch {
	case err != nil:
		return err
	case !isRaised:
		return f.Done("nothing to finish: the cluster works with command version %d, the newest that all nodes know",
			version)
	}
	return f.Done("the cluster works with command version %d from now on; binaries that do not know it cannot take "+
		"part", version)
}
