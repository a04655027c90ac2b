package operate

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/view"
)

func upgradeCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "upgrade", Usage: "see and finish the upgrade of matriarch itself", Category: "Change",
		Description: "Nodes may run two versions side by side, and go back, until the upgrade is finished.\n" +
			"Example:\n   matriarch upgrade status",
		Subcommands: []*cli.Command{
			{
				Name: "status", Usage: "show each node's version",
				Description: "Shows each node's binary, the command version that it knows, " +
					"and the one the cluster works with.\nExample:\n   matriarch upgrade status --output json",
				Action: f.Action(showUpgrade),
				Flags:  []cli.Flag{cmdutil.GridFlag(versionHeader)},
			},
			{
				Name: "finish", Usage: "enable the features that every node's binary supports",
				Description: "From then on older binaries cannot take part any more: they stop and say so. " +
					"Refused while a node's binary is older.\nExample:\n   matriarch upgrade finish",
				Action: f.Action(finishUpgrade),
			},
		},
	}
}

var versionHeader = []string{"Member", "Version", "Knows commands"}

func showUpgrade(ctx context.Context, f *cmdutil.Factory) error {
	_, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	u := view.NewUpgrade(st.State)
	return f.Print(u, func(w io.Writer) {
		var rows [][]string
		for _, n := range u.Nodes {
			rows = append(rows, []string{n.Name, n.Version, strconv.Itoa(n.Protocol)})
		}
		slices.SortFunc(rows, func(a, b []string) int { return strings.Compare(a[0], b[0]) })
		render.Grid(w, "", versionHeader, rows, -1, "Knows commands")
		if u.Open() {
			fmt.Fprintf(w, "The cluster works with command version %d; every node knows %d.\n"+
				"Each node may still go back to its older binary. To end that: matriarch upgrade finish\n", u.Gate,
				u.Known)
		} else {
			fmt.Fprintf(w, "The cluster works with command version %d: nothing to finish.\n", u.Gate)
		}
	})
}

func finishUpgrade(ctx context.Context, f *cmdutil.Factory) error {
	cl, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	u := view.NewUpgrade(st.State)
	if !u.Open() {
		return f.Done("nothing to finish: the cluster works with command version %d, the newest that all nodes know",
			u.Gate)
	}
	return f.Apply(ctx, cl, fsm.GateSet{Gate: u.Known},
		"the cluster works with command version %d from now on; binaries that do not know it cannot take part", u.Known)
}
