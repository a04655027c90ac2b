package operate

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/view"
)

func leaveCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "leave", Usage: "take this node out of the cluster permanently",
		Description: "The node stops PostgreSQL and itself; its data directory stays as it is. A primary is " +
			"refused: fail over first.\nExample:\n   matriarch leave",
		Before: cmdutil.RefuseContext,
		Action: f.Action(leave),
	}
}

func removeCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "remove", Usage: "take a node out of the cluster permanently", ArgsUsage: "NODE",
		Description: "For a node that will not come back, or that should go. Its identity can never be used again; " +
			"the host may join again with an empty state\n" +
			"directory. A primary is refused: fail over first. The last node of a group goes only after 'matriarch " +
			"citus remove-group'.\nExample:\n   matriarch remove work1-2",
		Action: func(c *cli.Context) error { return removeNode(c.Context, f, c.Args().First()) },
	}
}

func leave(c *cli.Context, f *cmdutil.Factory) error {
	if err := f.Connect(); err != nil {
		return err
	}
	self := f.Client.Self().NodeID
	if self == "" {
		return cmdutil.Usagef("this machine is not a node: 'matriarch remove NODE' takes another one out")
	}
	return removeNode(c.Context, f, string(self))
}

func removeNode(ctx context.Context, f *cmdutil.Factory, name string) error {
	return f.RunProcedure(ctx, func(st view.Status) error {
		n, err := cmdutil.FindNode(st.State, name)
		if err != nil {
			return err
		}
		plan, err := f.Ops.PlanRemoval(ctx, st, ops.RemovalOptions{Node: n})
		if err == nil {
			err = f.Confirm(n.Name, removalQuestion(st.State, n))
		}
		if err == nil {
			err = plan.Run(f.CancelOnInterrupt(ctx))
		}
		if err != nil {
			return err
		}
		if n.IsArbiter() {
			return f.Done("%s is removed", n.Name)
		}
		return f.Done("%s is removed; its data directory is untouched", n.Name)
	})
}

func removalQuestion(s *fsm.State, n fsm.Node) string {
	kind, effect := fmt.Sprintf("group %d", n.Group), ""
	if n.IsArbiter() {
		kind = "an arbiter"
		if left := s.Servers(); len(left) == 2 {
			effect = fmt.Sprintf(" Then one of %s and %s has the only vote: when that host is lost, the other "+
				"stops, too.", left[0].Name, left[1].Name)
		}
	} else if s.Groups[n.Group].Retired && len(s.Members(n.Group)) == 1 {
		effect = fmt.Sprintf(" It is the last node of group %d.", n.Group)
	}
	return fmt.Sprintf("%s (%s, %s) leaves cluster %s permanently.%s", n.Name, kind, n.Peer, s.Cluster.ID, effect)
}
