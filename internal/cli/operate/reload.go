package operate

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
)

func reloadCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "reload", Usage: "reload the nodes' configuration files", ArgsUsage: "[NODE ...]",
		Description: "One after the other; without a name all of them. PostgreSQL runs on; " +
			"clients of that node's proxy have to connect again. A file that 'config validate' refuses changes " +
			"nothing.\nExample:\n   matriarch reload work1-1",
		Action: f.ClusterAction(reloadNodes),
	}
}

// reloadNodes reloads the named nodes one after the other, or all nodes if none is named.
func reloadNodes(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	var nodes []fsm.Node
	for _, name := range c.Args().Slice() {
		n, err := cmdutil.FindNode(st.State, name)
		if err != nil {
			return err
		}
		nodes = append(nodes, n)
	}
	if len(nodes) == 0 {
		for _, id := range st.State.NodeIDs() {
			nodes = append(nodes, st.State.Nodes[id])
		}
	}
	var reloaded []string
	var errs []error
	for _, n := range nodes {
		if err := f.Ops.Reload(c.Context, n); err != nil {
			errs = append(errs, err)
		} else {
			reloaded = append(reloaded, n.Name)
		}
	}
	slices.Sort(reloaded)
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w\nread again by %s", err, cmp.Or(strings.Join(reloaded, ", "), "no node"))
	}
	return f.Done("read again by %s", strings.Join(reloaded, ", "))
}
