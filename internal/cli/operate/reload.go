package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/rpc"
)

// reloadWait is how long an agent may take to begin anew.
const reloadWait = 30 * time.Second

func reloadVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "reload", Usage: "reload the nodes' configuration files", ArgsUsage: "[NODE ...]", Category: "Change",
		Description: "One after the other; without a name all of them. PostgreSQL runs on; clients of that node's proxy have to connect again. A file that 'config validate' refuses changes nothing.\nExample:\n   matriarch reload work1-1",
		Action: func(c *cli.Context) error {
			cl, st, err := f.Cluster(c.Context)
			if err != nil {
				return err
			}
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
			var names []string
			var errs []error
			for _, n := range nodes {
				if err := reload(c.Context, cl, n); err != nil {
					errs = append(errs, err)
					continue
				}
				names = append(names, n.Name)
			}
			slices.Sort(names)
			if err := errors.Join(errs...); err != nil {
				return fmt.Errorf("%w\nread again by %s", err, cmp.Or(strings.Join(names, ", "), "no node"))
			}
			return f.Done("read again by %s", strings.Join(names, ", "))
		},
	}
}

// reload returns when the node answers with its new configuration.
func reload(ctx context.Context, cl cmdutil.Client, n fsm.Node) error {
	before, err := cl.StatusOf(ctx, n)
	if err != nil {
		return fmt.Errorf("reload: %w", err)
	}
	if _, err := admin.Reload.Send(ctx, cl, n, rpc.None{}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, reloadWait)
	defer cancel()
	err = admin.Poll(ctx, admin.Often, func() (bool, error) {
		now, err := cl.StatusOf(ctx, n)
		return err == nil && now.Began.After(before.Began), nil
	})
	if err != nil {
		return fmt.Errorf("reload %s: its agent has not restarted: see 'journalctl -u matriarch' there", n.Name)
	}
	return nil
}
