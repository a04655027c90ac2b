package operate

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
)

func transferLeaderCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "transfer-leader", Usage: "transfer Raft leadership to another node", ArgsUsage: "[NODE]",
		Description: "No primary changes and no client notices. Without NODE a voter is chosen whose host holds no " +
			"lease. With the setting leader_avoid on, leadership leaves\n" +
			"a host that holds a lease again while another voter is free.\n" +
			"Example:\n   matriarch transfer-leader\n   matriarch transfer-leader work1-2",
		Action: f.ClusterAction(transferLeader),
	}
}

func transferLeader(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	leader, ok := st.State.Nodes[st.Raft.Leader]
	if !ok {
		return fmt.Errorf("%s: there is no Raft leader just now: see 'matriarch list'", f.Command)
	}
	var to fsm.Node
	var err error
	if name := c.Args().First(); name != "" {
		if to, err = cmdutil.FindNode(st.State, name); err != nil {
			return err
		}
		if to.ID == leader.ID {
			return f.Done("%s leads already", to.Name)
		}
	}
	newLeader, err := admin.TransferLeader.Send(c.Context, f.Client, leader, to.ID)
	if err != nil {
		return fmt.Errorf("%s: %w", f.Command, err)
	}
	return f.Done("%s hands leadership to %s", leader.Name, st.State.Name(newLeader))
}
