package host

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/site"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

func recoverCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "recover",
		Usage: "rebuild the cluster state from this node after the Raft majority is permanently lost",
		Description: "Stop matriarch on this host first, and make sure that the lost nodes stay off. This node " +
			"becomes the only Raft voter of a new incarnation of the cluster, and every other node must join " +
			"again.\n" +
			"Afterwards Matriarch does not know which standbys were synchronous. It therefore elects a primary " +
			"only when all members are back, or when you name the node whose data to trust (matriarch failover " +
			"--candidate N --trust). With Citus, this applies to each group: add --group G.\n" +
			"Run the command on the node with the highest Raft term and index, which 'recover --dry-run' shows. " +
			"It refuses if a running node has a newer Raft log.\n" +
			"Example: matriarch recover --config /etc/matriarch/matriarch.yml",
		Flags: []cli.Flag{
			cmdutil.BoolFlag("dry-run", "show this node's copy of the cluster state, and change nothing"),
			cmdutil.StringFlag("confirm", "confirm with this node's `NAME`, instead of typing it at the prompt"),
			cmdutil.BoolFlag("activate-site", "make this standby site active, without the checks of a site failover"),
		},
		Before: cmdutil.RefuseContext,
		Action: f.Action(recoverNode),
	}
}

func recoverNode(c *cli.Context, f *cmdutil.Factory) error {
	cfg, err := loadServerConfig(f)
	if err != nil {
		return err
	}
	dir := statedir.Dir(cfg.StateDir)
	id, err := dir.Load()
	if err != nil {
		return err
	}
	s, index, term, err := consensus.Inspect(cfg.RaftDir)
	if damage := new(consensus.DamageError); errors.As(err, &damage) {
		return message.Errorf("%s;"+
			"\nDETAIL: nothing was changed;"+
			"\nHINT: run 'matriarch recover' on another node, or run 'matriarch reset-raft' here first, which "+
			"leaves only the last intact Raft snapshot", damage.Describe())
	}
	if err != nil {
		return err
	}
	if s.Cluster.ID == "" {
		return message.Errorf("the Raft log in %s is empty: nothing was changed;"+
			"\nHINT: run 'matriarch recover' on another node, or use 'matriarch snapshot restore'", cfg.RaftDir)
	}
	fmt.Fprintf(f.Out, "cluster %s as last seen by %s: Raft term %d, index %d, incarnation %d\n",
		s.Cluster.ID, id.Name, term, index, s.Cluster.Incarnation)
	printGroups(f.Out, summarizeGroups(s))
	if own := s.Nodes[id.NodeID].Site; own != s.Cluster.Sites.Active && !c.Bool("activate-site") {
		return message.Errorf("node %s is at the standby site %s: nothing was changed;"+
			"\nHINT: use 'matriarch site failover', or see 'matriarch runbook site-lost'", id.Name, own)
	}
	// After an interrupted recovery, this node's handshake would already stop the other nodes.
	if id.Incarnation == s.Cluster.Incarnation {
		if err := checkLogIsNewest(c.Context, f, cfg, s, id.NodeID, term, index); err != nil {
			return err
		}
	}
	newest, err := findNewestIncarnation(f, dir, id, s)
	if err == nil {
		err = stopRecoveryIfDryRun(f, id.Name, newest+1)
	}
	if err != nil {
		return err
	}
	if err := confirmName(f, id.Name, c.String("confirm")); err != nil {
		return err
	}
	// The cluster's incarnation number is raised first, so that no node of the previous incarnation is admitted even if
	// the recovery is interrupted.
	id.Incarnation = newest + 1
	if err := dir.Save(id); err != nil {
		return err
	}
	if _, err := consensus.Recover(cfg.RaftDir, id.NodeID); err != nil {
		return err
	}
	fmt.Fprintf(f.Out, "cluster state rebuilt: %s is the only voter, incarnation %d\n"+stepsAfterRecovery,
		id.Name, id.Incarnation, f.ConfigFile)
	return nil
}

// checkLogIsNewest returns an error if another running node has a Raft log that is newer than the one which ends at the
// given term and index. That log may list a member that the election would not wait for.
func checkLogIsNewest(
	ctx context.Context, f *cmdutil.Factory, cfg config.Config, s *fsm.State, self fsm.NodeID, term, index uint64,
) error {
	client, err := f.OpenAsNode(cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	others := slices.DeleteFunc(slices.Collect(maps.Values(s.Nodes)), func(n fsm.Node) bool { return n.ID == self })
	answers, _ := site.AskAll(others, func(n fsm.Node) (view.Status, error) { // The lost nodes do not answer.
		return admin.Status.Send(ctx, client, n, rpc.None{})
	})
	canRecover := func(id fsm.NodeID) bool { return !s.Nodes[id].IsArbiter() && s.Nodes[id].Site == s.Nodes[self].Site }
	newest := self
	for id, st := range answers {
		order := cmp.Or(cmp.Compare(st.Raft.LastTerm, term), cmp.Compare(st.Raft.LastIndex, index))
		if order > 0 || order == 0 && !canRecover(newest) && canRecover(id) {
			newest = id
			term, index = st.Raft.LastTerm, st.Raft.LastIndex
		}
	}
	switch {
	case newest == self:
		return nil
	case canRecover(newest):
		return message.Errorf("node %s has a newer Raft log (term %d, index %d): nothing was changed;"+
			"\nHINT: stop matriarch on %[1]s, and run 'matriarch recover' there", s.Name(newest), term, index)
	}
	return message.Errorf("node %s has a newer Raft log (term %d, index %d): nothing was changed;"+
		"\nDETAIL: %[1]s is an arbiter or at another site, so its newer entries cannot be kept;"+
		"\nHINT: compare 'matriarch list' on %[1]s with the members above; to give up those entries, stop matriarch "+
		"there, and run 'matriarch recover' again", s.Name(newest), term, index)
}

// stopRecoveryIfDryRun ends "recover" or "snapshot restore" if --dry-run was given: it prints what the command would
// do, and returns an error that ends the program. Like these commands, it prints plain text regardless of --output.
func stopRecoveryIfDryRun(f *cmdutil.Factory, name string, incarnation uint64) error {
	if !f.DryRun {
		return nil
	}
	fmt.Fprintf(f.Out, "Dry run: nothing was changed. Without --dry-run:\n"+
		"Node %s becomes the only Raft voter, in incarnation %d of the cluster (each recovery starts a new one).\n"+
		"All other nodes must join again.\n", name, incarnation)
	return cmdutil.ExitCode(0)
}

// findNewestIncarnation returns the highest incarnation number that this node knows of. The number increases with each
// disaster recovery of the cluster state, and the caller must choose a higher one so that no number is used twice. The
// function prints a warning if another node has already recovered the cluster.
func findNewestIncarnation(f *cmdutil.Factory, dir statedir.Dir, id statedir.Identity, s *fsm.State) (uint64, error) {
	by, err := dir.Superseded()
	if err != nil {
		return 0, err
	}
	// The value is validated because it may come from the leader's Raft snapshot, which this node's state machine has
	// not checked.
	if logged := s.Cluster.Superseded; logged.Incarnation > by.Incarnation && logged.Validate(id.Incarnation) == nil {
		by = logged
	}
	if by.Incarnation > id.Incarnation {
		fmt.Fprintf(f.Err, "warning: a site failover or 'matriarch recover' has already replaced this cluster "+
			"(incarnation %d, on node %s). If you continue, you replace that newer cluster "+
			"too.\nTo join it instead, %s\n",
			by.Incarnation, by.Node, view.RejoinHint(by))
	}
	newest := max(id.Incarnation, by.Incarnation)
	if own := s.Nodes[id.NodeID].Site; own != s.Cluster.Sites.Active {
		fmt.Fprintf(f.Err, "warning: the standby site %s becomes active, and recent commits are lost\n", own)
		newest += 2 * fsm.SiteIncarnationStep // An interrupted site failover may have used lower numbers.
	}
	return newest, nil
}

// stepsAfterRecovery lists what the operator must do after a recovery of the cluster state. It is a format string that
// takes the path of the configuration file.
const stepsAfterRecovery = `1. start this node: matriarch run --config %s
2. create a join token: matriarch token create
3. on every other host: stop matriarch, run the printed join command with that host's flags, start matriarch
`

// loadServerConfig reads the configuration file of a database node. It returns an error if this host is an arbiter.
func loadServerConfig(f *cmdutil.Factory) (config.Config, error) {
	cfg, err := f.LoadConfig()
	if err != nil {
		return cfg, err
	}
	return cfg, f.RefuseArbiter(cfg)
}

// groupSummary describes a group's last primary and its members, as recorded in a stopped node's Raft state or in a
// snapshot file.
type groupSummary struct {
	ID      fsm.GroupID `json:"group"`
	Primary string      `json:"primary"`
	Epoch   string      `json:"epoch"`
	Members []string    `json:"members"`
}

func summarizeGroups(s *fsm.State) (groups []groupSummary) {
	for _, id := range s.GroupIDs() {
		g := groupSummary{ID: id, Primary: s.Name(s.Groups[id].LastHolder), Epoch: s.Groups[id].Epoch.String()}
		for _, n := range s.Members(id) {
			g.Members = append(g.Members, n.Name)
		}
		groups = append(groups, g)
	}
	return groups
}

func printGroups(w io.Writer, groups []groupSummary) {
	for _, g := range groups {
		prefix := ""
		if len(groups) > 1 {
			prefix = fmt.Sprintf("group %d: ", g.ID)
		}
		fmt.Fprintf(w, "  %slast primary %s, epoch %s, members %s\n", prefix, g.Primary, g.Epoch,
			strings.Join(g.Members, " "))
	}
}

// confirmName returns an error unless the operator confirms a disaster recovery by typing the node's name. The argument
// typed is the value of --confirm. If it is not empty, it is used as the answer and there is no prompt.
//
// --yes does not replace the name, which also stops a script that runs on the wrong host or on all hosts.
func confirmName(f *cmdutil.Factory, name, typed string) error {
	if typed == "" {
		fmt.Fprintf(f.Out, "\n"+
			"Any change to the cluster state that reached only the lost nodes will be lost. This node's uncommitted "+
			"Raft log entries become committed.\nType the name of this node (%s) to continue: ",
			name)
		line, err := bufio.NewReader(f.In).ReadString('\n')
		if err != nil && line == "" {
			return f.AddCommandName(message.Errorf("no confirmation was given: nothing was changed;" +
				"\nHINT: type the node's name, or use --confirm NAME (--yes does not replace it)"))
		}
		typed = strings.TrimSpace(line)
	}
	if typed != name {
		return fmt.Errorf("%s: %q is not the name of this node (%s): nothing was changed", f.Command, typed, name)
	}
	return nil
}
