package operate

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
)

func transferLeaderCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "transfer-leader", Usage: "transfer Raft leadership to another node", ArgsUsage: "[NODE]",
		Category: "Change",
		Description: "No primary changes and no client notices. Without NODE a voter is chosen whose host holds no " +
			"lease. With the setting leader_avoid on, leadership leaves\n" +
			"a host that holds a lease again while another voter is free.\n" +
			"Example:\n   matriarch transfer-leader\n   matriarch transfer-leader work1-2",
		Action: func(c *cli.Context) error { return transferLeader(c.Context, f, c.Args().First()) },
	}
}

func transferLeader(ctx context.Context, f *cmdutil.Factory, name string) error {
	cl, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	leader, ok := st.State.Nodes[st.Raft.Leader]
	if !ok {
		return fmt.Errorf("%s: there is no Raft leader just now: see 'matriarch list'", f.Command)
	}
	var to fsm.Node
	if name != "" {
		if to, err = cmdutil.FindNode(st.State, name); err != nil {
			return err
		}
		if to.ID == leader.ID {
			return f.Done("%s leads already", to.Name)
		}
	}
	newLeader, err := admin.TransferLeader.Send(ctx, cl, leader, to.ID)
	if err != nil {
		return fmt.Errorf("%s: %w", f.Command, err)
	}
	return f.Done("%s hands leadership to %s", leader.Name, st.State.Name(newLeader))
}
