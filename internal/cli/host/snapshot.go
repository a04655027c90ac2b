package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/transport/pki"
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

func newSnapshotView(file string, snap snapshotFile, s *fsm.State) snapshotView {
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
	v, err := readClusterSecrets(c.Context, f.Client, target)
	if err != nil {
		return err
	}
	snap, s, err := newSnapshotFile(state, v, f.Now())
	if err != nil {
		return err
	}
	if err := snap.write(file); err != nil {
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
	snap, s, err := readSnapshotFile(file)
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
	snap, s, err := readSnapshotFile(file)
	if err != nil {
		return err
	}
	id, known, err := findRestoredIdentity(cfg, snap, s)
	if err != nil {
		return err
	}
	if err := checkNotRunning(cfg.RaftDir); err != nil {
		return err
	}
	newSnapshotView(file, snap, s).render(f.Stdout())
	dir := statedir.Dir(cfg.StateDir)
	newest, err := findNewestIncarnation(f, dir, id, s)
	if err == nil {
		err = stopRecoveryIfDryRun(f, id.Name, max(newest, snap.Incarnation)+1)
	}
	if err != nil {
		return err
	}
	if err := confirmName(f, id.Name, c.String("confirm")); err != nil {
		return err
	}
	if !known {
		if err := snap.initStateDir(dir, s.Nodes[id.NodeID], f.Now()); err != nil {
			return err
		}
	}
	// The cluster's incarnation number is raised first, so that no node of the previous incarnation is admitted even if
	// the restore is interrupted.
	id.Incarnation = max(newest, snap.Incarnation) + 1
	if err := dir.Save(id); err != nil {
		return err
	}
	aside, asideText := cfg.RaftDir+".before-restore-"+f.Now().UTC().Format("20060102T150405"), ""
	if err := os.Rename(cfg.RaftDir, aside); err == nil {
		asideText = "the previous Raft directory was renamed to " + aside + "\n"
	} else if !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("could not rename the old Raft directory: %w", err)
	}
	if err := dir.DropWatermark(); err != nil {
		return err
	}
	if err := consensus.Restore(cfg.RaftDir, id.NodeID, s); err != nil {
		return err
	}
	fmt.Fprintf(f.Out, "cluster state rebuilt as of %s: %s is the only voter, incarnation %d\n%s"+stepsAfterRecovery,
		render.Time(snap.Created), id.Name, id.Incarnation, asideText, f.ConfigFile)
	return nil
}

// findRestoredIdentity finds this host among the nodes of a snapshot. It normally reads the node's identity from the
// state directory, and isSaved is true. If that directory has no identity, it searches the snapshot for the node name
// that the configuration file gives, and isSaved is false.
func findRestoredIdentity(
	cfg config.Config, snap snapshotFile, s *fsm.State,
) (id statedir.Identity, isSaved bool, err error) {
	dir := statedir.Dir(cfg.StateDir)
	if !dir.Exists() {
		n, ok := s.NodeByName(cfg.Node.Name)
		switch {
		case !ok:
			return id, false, fmt.Errorf("snapshot restore: the snapshot has no node named %q (node.name in the "+
				"configuration file): nothing was changed", cfg.Node.Name)
		case string(n.ID) != cfg.Node.ID:
			return id, false, message.Errorf("snapshot restore: node %s has the id %s in the snapshot, not %s:"+
				"\nHINT: set node.id in the configuration file to the snapshot's value; nothing was changed",
				n.Name, n.ID, cfg.Node.ID)
		}
		fixed := statedir.FixedKeysOf(cfg)
		fixed.Group, fixed.Citus = int(n.Group), s.Cluster.Settings.Citus
		return statedir.Identity{ClusterID: snap.ClusterID, NodeID: n.ID, Name: n.Name, Fixed: fixed}, false, nil
	}
	id, err = dir.Load()
	if err != nil {
		return id, false, err
	}
	if id.ClusterID != snap.ClusterID {
		return id, false, fmt.Errorf("snapshot restore: this host belongs to cluster %s, but the snapshot is of "+
			"cluster %s: nothing was changed", id.ClusterID, snap.ClusterID)
	}
	if _, ok := s.Nodes[id.NodeID]; !ok {
		return id, false, message.Errorf("snapshot restore: node %s is not in the snapshot:"+
			"\nHINT: run the command on a node that 'matriarch snapshot inspect' lists; nothing was changed", id.Name)
	}
	return id, true, nil
}

// initStateDir fills an empty state directory with a new certificate for the node n, and with the snapshot's CA and
// passwords. The caller saves the node's identity afterwards.
func (snap snapshotFile) initStateDir(dir statedir.Dir, n fsm.Node, now time.Time) error {
	ca, err := pki.LoadCA([]byte(snap.CA), []byte(snap.CAKey))
	if err != nil {
		return fmt.Errorf("could not read the snapshot's CA: %w", err)
	}
	m, err := issueNodeMaterial(ca, n, now)
	if err != nil {
		return err
	}
	if err := dir.SaveMaterial(m); err != nil {
		return err
	}
	return dir.SaveSecrets(snap.Secrets)
}

// checkNotRunning returns an error if a running node uses the Raft directory.
func checkNotRunning(raftDir string) error {
	_, _, _, err := consensus.Inspect(raftDir)
	if errors.Is(err, consensus.ErrRunning) {
		return err
	}
	return nil // A damaged or missing directory is no obstacle.
}
