package operate

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/view"
)

func transferLeaderCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "transfer-leader", Usage: "transfer Raft leadership to another node", ArgsUsage: "[NODE]",
		Description: "This does not change any PostgreSQL primary, and does not affect clients. Without NODE, a Raft " +
			"voter that runs no primary is chosen.\nIf leader_avoid is on, leadership moves away from a primary's " +
			"node again when another voter is available.\nExample:\n   matriarch transfer-leader\n   matriarch " +
			"transfer-leader work1-2",
		Action: f.ClusterAction(transferLeader),
	}
}

func transferLeader(c *cli.Context, f *cmdutil.Factory, st view.Status) (err error) {
	var to fsm.Node
	if name := c.Args().First(); name != "" {
		to, err = cmdutil.FindNode(st.State, name)
		if err != nil {
			return err
		}
	}
	if f.DryRun {
		candidates, err := ops.ListLeaderCandidates(st, to.ID)
		if err == nil {
			err = checkMayOperate(c.Context, f, st.State.Nodes[st.Raft.Leader])
		}
		if err != nil {
			return f.WrapOpsError(err)
		}
		return f.StopIfDryRun(c.Context, fmt.Sprintf("%s becomes the Raft leader, if its Raft log is up to date. "+
			"No primary changes.", strings.Join(candidates, " or ")))
	}
	newLeader, err := ops.TransferLeader(c.Context, f.Client, st, to.ID)
	switch {
	case err != nil:
		return f.WrapOpsError(err)
	case to.ID == st.Raft.Leader:
		return f.Done("node %s is already the Raft leader", to.Name)
	}
	return f.Done("transferring Raft leadership from %s to %s", st.State.Name(st.Raft.Leader), st.State.Name(newLeader))
}
