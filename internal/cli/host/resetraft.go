package host

import (
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/consensus"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/local/statedir"
)

func resetRaftCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "reset-raft",
		Usage: "set aside this node's damaged Raft store, so that the Raft leader can refill it",
		Description: "The damaged files are moved to a subdirectory of raft_dir. The node keeps its identity and " +
			"PostgreSQL's data, and does not vote until the Raft leader has sent it the log.\n" +
			"The command is refused if the store is not damaged, or if an agent is using it.\n" +
			"Example: matriarch reset-raft",
		Before: cmdutil.RefuseContext,
		Action: f.Action(resetRaft),
	}
}

func resetRaft(_ *cli.Context, f *cmdutil.Factory) error {
	cfg, err := f.LoadConfig()
	if err != nil {
		return err
	}
	dir := statedir.Dir(cfg.StateDir)
	id, err := dir.Load()
	if err != nil {
		return err
	}
	var damage *consensus.DamageError
	if err := consensus.Verify(cfg.RaftDir); err == nil {
		return fmt.Errorf("the Raft store in %s is not damaged: nothing was changed", cfg.RaftDir)
	} else if !errors.As(err, &damage) {
		return err
	}
	if err := f.Confirm("yes", fmt.Sprintf("On node %s, %s.\nThe store will be renamed, and the node will not vote "+
		"until the Raft leader has sent it the log.", id.Name, damage.Describe())); err != nil {
		return err
	}
	aside, err := consensus.SetAsideDamaged(cfg.RaftDir, f.Now())
	if err != nil {
		return err
	}
	// A service manager may have started the agent already, which proves that the store is usable.
	if err := consensus.Verify(cfg.RaftDir); err != nil && !errors.Is(err, consensus.ErrRunning) {
		return fmt.Errorf("the store was moved to %s, but the node still cannot start: %w", aside.Dir, err)
	}
	peers, _ := dir.Peers() // Without the list, the general advice is given.
	isOnlyNode := len(peers) == 1 && peers[0].ID == id.NodeID
	return f.Done("the damaged Raft store was moved to %s\n%s", aside.Dir,
		describeStepsAfterReset(isOnlyNode, aside.HasSnapshot))
}

// describeStepsAfterReset says how a node gets the cluster state back after its Raft store was set aside.
func describeStepsAfterReset(isOnlyNode, hasSnapshot bool) string {
	const onlyNode = "This is the only node, so no Raft leader can refill its log. Stop matriarch, and "
	switch {
	case !isOnlyNode:
		return "Start matriarch on this host: systemctl start matriarch\n" +
			"If this was the only Raft voter, or the other voters are no majority, there is no Raft leader to " +
			"refill the log. Then run 'matriarch recover' on the node with the newest state: see 'matriarch runbook " +
			"lost-majority'."
	case hasSnapshot:
		return onlyNode + "run 'matriarch recover', which uses the last intact Raft snapshot."
	}
	return onlyNode + "run 'matriarch snapshot restore FILE'. If you have no such file, see 'matriarch runbook " +
		"lost-majority'."
}
