package host

import (
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/enroll"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

func snapshotCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "snapshot", Usage: "save the cluster state to a file, or restore it from one",
		Description: "A snapshot file contains the cluster state, the CA with its private key, and the generated " +
			"passwords, so store it securely. It contains no PostgreSQL data.\n" +
			"Example:\n   matriarch snapshot save /root/matriarch.snapshot",
		Subcommands: []*cli.Command{
			{
				Name: "save", Usage: "save the cluster state to a new file", ArgsUsage: "FILE",
				Description: "Reads the current state through the Raft leader. The file is created with mode " +
					"0600.\n" +
					"Example:\n   matriarch snapshot save /root/matriarch.snapshot",
				Action: f.Action(saveSnapshot),
			},
			{
				Name: "inspect", Usage: "show the contents of a snapshot file, without its secrets", ArgsUsage: "FILE",
				Description: "Also verifies the file's checksum. No node has to be running.\n" +
					"Example:\n   matriarch snapshot inspect /root/matriarch.snapshot",
				Action: f.Action(inspectSnapshot),
			},
			{
				Name: "restore", Usage: "rebuild the cluster state on this host from a snapshot file",
				ArgsUsage: "FILE", Before: cmdutil.RefuseContext,
				Description: "Use this command only if all nodes have lost their Raft state. If a node still has " +
					"it, run 'matriarch recover' there instead, because its state is newer. Stop matriarch on " +
					"every host first.\n" +
					"The setting node.name of this host must name a node of the snapshot. The old Raft directory " +
					"is renamed, and PostgreSQL's data is not changed. All other nodes must join again.\n" +
					"A primary is elected only when all members are back, or when you name the node whose " +
					"data to trust (matriarch failover --candidate N --trust). With Citus, this applies to each " +
					"group: add --group G.\n" +
					"Example:\n   matriarch snapshot restore /root/matriarch.snapshot",
				Flags: []cli.Flag{cmdutil.StringFlag("confirm", "confirm with this node's `NAME`, instead of "+
					"typing it at the prompt")},
				Action: f.Action(restoreSnapshot),
			},
		},
	}
}

// snapshotView describes a snapshot file without its secrets.
type snapshotView struct {
	File           string         `json:"file"`
	Created        time.Time      `json:"created"`
	Version        string         `json:"version"`
	ClusterID      string         `json:"cluster_id"`
	Incarnation    uint64         `json:"incarnation"`
	Index          uint64         `json:"index"`
	CommandVersion int            `json:"active_protocol"`
	Nodes          []snapshotNode `json:"nodes"`
	Groups         []groupSummary `json:"groups"`
}

type snapshotNode struct {
	Name  string     `json:"member"`
	ID    fsm.NodeID `json:"id"` // node.id of its configuration file
	Peer  string     `json:"peer"`
	Group int        `json:"group"`
}

func newSnapshotView(file string, snap enroll.Snapshot, s *fsm.State) snapshotView {
	v := snapshotView{
		File: file, Created: snap.Created, Version: snap.Version, ClusterID: snap.ClusterID,
		Incarnation: snap.Incarnation, Index: snap.Index, CommandVersion: s.Cluster.ActiveProtocol,
		Groups: summarizeGroups(s),
	}
	for _, id := range s.NodeIDs() {
		n := s.Nodes[id]
		v.Nodes = append(v.Nodes, snapshotNode{n.Name, id, n.Peer, int(n.Group)})
	}
	return v
}

func (v snapshotView) render(w tty.Stream) {
	fmt.Fprintf(w, "%s, created %s by matriarch %s\ncluster %s: incarnation %d, Raft index %d, %s\n", v.File,
		render.Time(v.Created), v.Version, v.ClusterID, v.Incarnation, v.Index,
		view.Pluralize(len(v.Nodes), "node", "nodes"))
	printGroups(w, v.Groups)
}

func saveSnapshot(c *cli.Context, f *cmdutil.Factory) error {
	file := c.Args().First()
	target, err := f.Target()
	if err != nil {
		return err
	}
	if target.User == nil {
		if err := f.RefuseArbiter(target.Node); err != nil {
			return err
		}
	}
	if err := f.Connect(); err != nil {
		return err
	}
	state, err := admin.Snapshot.Send(c.Context, f.Client, rpc.Nearest, rpc.None{})
	if err != nil {
		return err
	}
	var v enroll.Secrets
	if target.User == nil {
		v, err = enroll.ReadSecrets(statedir.Dir(target.Node.StateDir))
	} else {
		v, err = enroll.FetchSecrets(c.Context, f.Client)
	}
	if err != nil {
		return err
	}
	snap, s, err := enroll.NewSnapshot(state, v, f.Now())
	if err != nil {
		return err
	}
	if err := snap.Write(file); err != nil {
		return err
	}
	shown := newSnapshotView(file, snap, s)
	return f.Print(shown, func(w tty.Stream) {
		shown.render(w)
		fmt.Fprintln(w, "The file contains the CA's private key and the passwords: store it securely.")
	})
}

func inspectSnapshot(c *cli.Context, f *cmdutil.Factory) error {
	file := c.Args().First()
	snap, s, err := enroll.ReadSnapshot(file)
	if err != nil {
		return err
	}
	v := newSnapshotView(file, snap, s)
	return f.Print(v, v.render)
}

func restoreSnapshot(c *cli.Context, f *cmdutil.Factory) error {
	file := c.Args().First()
	cfg, err := loadServerConfig(f)
	if err != nil {
		return err
	}
	snap, s, err := enroll.ReadSnapshot(file)
	if err != nil {
		return err
	}
	r, err := enroll.PlanRestore(cfg, snap, s)
	if err != nil {
		return err
	}
	newSnapshotView(file, snap, s).render(f.Stdout())
	name := r.Identity.Name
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
	aside, err := r.Run(incarnation, f.Now())
	if err != nil {
		return err
	}
	asideText := ""
	if aside != "" {
		asideText = "the previous Raft directory was renamed to " + aside + "\n"
	}
	fmt.Fprintf(f.Out, "cluster state rebuilt as of %s: %s is the only voter, incarnation %d\n%s"+stepsAfterRecovery,
		render.Time(snap.Created), name, incarnation, asideText, f.ConfigFile)
	return nil
}
