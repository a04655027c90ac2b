package operate

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
)

func reloadCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "reload", Usage: "reload the nodes' configuration files", ArgsUsage: "[NODE ...]",
		Description: "Reloads the named nodes, or all nodes, one at a time. PostgreSQL keeps running, and clients of " +
			"the node's proxy stay connected. A file that fails 'config validate' is not applied.\nExample:\n   " +
			"matriarch reload work1-1",
		Action: f.ClusterAction(reloadNodes),
	}
}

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
	if f.DryRun {
		return dryRunReload(c, f, nodes)
	}
	reloaded, err := ops.Reload(c.Context, f.Ops, nodes)
	if err != nil {
		return message.Errorf("%w;\nDETAIL: configuration reloaded on %s", err,
			cmp.Or(strings.Join(reloaded, ", "), "no node"))
	}
	return f.Done("configuration reloaded on %s", strings.Join(reloaded, ", "))
}

// dryRunReload implements "reload --dry-run", which only checks the caller's role and that the given nodes answer.
func dryRunReload(c *cli.Context, f *cmdutil.Factory, nodes []fsm.Node) error {
	if err := checkMayOperate(c.Context, f, nodes...); err != nil {
		return f.WrapOpsError(err)
	}
	var names []string
	for _, n := range nodes {
		if _, err := f.Client.StatusOf(c.Context, n); err != nil {
			return f.WrapOpsError(err)
		}
		names = append(names, n.Name)
	}
	return f.StopIfDryRun(c.Context, fmt.Sprintf("The configuration file is reloaded on %s. Clients of a node's "+
		"proxy stay connected.\nNot checked: whether the files are valid. Run 'matriarch config validate' on "+
		"each host.",
		strings.Join(names, ", ")))
}
