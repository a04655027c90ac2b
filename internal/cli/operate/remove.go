package operate

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
)

func leaveCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "leave", Usage: "remove this node from the cluster permanently",
		Description: "Stops PostgreSQL and the agent on this node, and keeps the data directory. A primary cannot " +
			"leave: switch over first.\nExample:\n   matriarch leave",
		Before: cmdutil.RefuseContext,
		Action: f.Action(leave),
	}
}

func removeCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "remove", Usage: "remove a node from the cluster permanently", ArgsUsage: "NODE",
		Description: "The node's identity can never be used again, but its host may join again with an empty state " +
			"directory.\nA primary cannot be removed: switch over first. With Citus, to remove the last node of a " +
			"group, first run 'matriarch citus remove-group'.\nExample:\n   matriarch remove db2",
		Action: func(c *cli.Context) error { return removeNode(c.Context, f, c.Args().First()) },
	}
}

func leave(c *cli.Context, f *cmdutil.Factory) error {
	if err := f.Connect(); err != nil {
		return err
	}
	self := f.Client.Self().NodeID
	if self == "" {
		return cmdutil.Usagef("this host is not a node of the cluster:" +
			"\nHINT: use 'matriarch remove NODE' to remove a node")
	}
	return removeNode(c.Context, f, string(self))
}

func removeNode(ctx context.Context, f *cmdutil.Factory, name string) error {
	return f.RunProcedure(ctx, func(st view.Status) error {
		n, err := cmdutil.FindNode(st.State, name)
		if err != nil {
			return err
		}
		plan, err := f.Ops.PlanRemoval(ctx, st, n)
		if err == nil {
			err = f.Confirm(n.Name, removalQuestion(st.State, n)+plan.DescribeSessionsToEnd(ctx, st))
		}
		if err == nil {
			err = plan.Run(f.CancelOnInterrupt(ctx))
		}
		if err != nil {
			return err
		}
		return printRemoval(f, st.State.Cluster.Settings, n)
	})
}

// printRemoval prints the result of a removal. It names the commands that replace the passwords on the removed host,
// unless the default access rules reject those passwords.
func printRemoval(f *cmdutil.Factory, settings fsm.Settings, n fsm.Node) error {
	commands := "'matriarch password rotate'"
	switch {
	case n.IsArbiter():
		return f.Done("removed node %s", n.Name)
	case settings.PostgresTLS == fsm.LinksOn && settings.ClosedByDefault:
		return f.Done("removed node %s; its data directory is untouched", n.Name)
	case settings.PostgresTLS == fsm.LinksOff:
		commands = "'matriarch config set postgresql_tls=both' and then " + commands
	}
	return f.Done("removed node %s; its data directory is untouched;"+
		"\nDETAIL: its host still has the passwords of Matriarch's roles, which the access rules may admit;"+
		"\nHINT: to replace them, run %s on another node", n.Name, commands)
}

func removalQuestion(s *fsm.State, n fsm.Node) string {
	kind, effect := "a database node"+s.Label(n.Group).Of(), ""
	if n.IsArbiter() {
		kind = "an arbiter"
		if left := s.Servers(); len(left) == 2 && n.Site == s.Cluster.Sites.Active {
			effect = fmt.Sprintf(" Afterwards, only one of %s and %s is a Raft voter: if that host is lost, the "+
				"other stops too.", left[0].Name, left[1].Name)
		}
	} else if s.Groups[n.Group].Retired && len(s.Members(n.Group)) == 1 {
		effect = fmt.Sprintf(" It is the last node of group %d.", n.Group)
	}
	return fmt.Sprintf("Node %s (%s, %s) will be removed from cluster %s permanently.%s",
		n.Name, kind, n.Peer, s.Cluster.ID, effect)
}
