package host

import (
	"bufio"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/util/message"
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
	r, err := enroll.PlanRecovery(cfg)
	if err != nil {
		return err
	}
	name := r.Identity.Name
	fmt.Fprintf(f.Out, "cluster %s as last seen by %s: Raft term %d, index %d, incarnation %d\n",
		r.State.Cluster.ID, name, r.Term, r.Index, r.State.Cluster.Incarnation)
	printGroups(f.Out, summarizeGroups(r.State))
	connect := func() (enroll.Client, error) { return f.OpenAsNode(cfg) }
	if err := r.Check(c.Context, c.Bool("activate-site"), connect); err != nil {
		return err
	}
	incarnation, err := r.ChooseIncarnation(f.Err)
	if err == nil {
		err = stopRecoveryIfDryRun(f, name, incarnation)
	}
	if err != nil {
		return err
	}
	if err := confirmName(f, name, c.String("confirm")); err != nil {
		return err
	}
	if err := r.Run(incarnation); err != nil {
		return err
	}
	fmt.Fprintf(f.Out, "cluster state rebuilt: %s is the only voter, incarnation %d\n"+stepsAfterRecovery,
		name, incarnation, f.ConfigFile)
	return nil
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
