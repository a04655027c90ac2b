package enroll

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
	"matriarch/transport/pki"
)

// Restore rebuilds the cluster state on this host from a snapshot file, after all nodes have lost their Raft state.
type Restore struct {
	Identity statedir.Identity

	cfg             config.Config
	snap            Snapshot
	state           *fsm.State
	isIdentitySaved bool
}

// PlanRestore finds the stopped node with the configuration cfg in a snapshot, whose state is s. It changes nothing.
func PlanRestore(cfg config.Config, snap Snapshot, s *fsm.State) (*Restore, error) {
	id, isSaved, err := findRestoredIdentity(cfg, snap, s)
	if err != nil {
		return nil, err
	}
	if err := CheckNotRunning(cfg.RaftDir); err != nil {
		return nil, err
	}
	return &Restore{Identity: id, cfg: cfg, snap: snap, state: s, isIdentitySaved: isSaved}, nil
}

// ChooseIncarnation returns the incarnation for Run. It writes the same warnings as Recovery.ChooseIncarnation.
func (r *Restore) ChooseIncarnation(warnings io.Writer) (uint64, error) {
	newest, err := findNewestIncarnation(warnings, statedir.Dir(r.cfg.StateDir), r.Identity, r.state)
	return max(newest, r.snap.Incarnation) + 1, err
}

// Run makes this node the only Raft voter of a new incarnation of the cluster. It returns the new name of the previous
// Raft directory, or "" if there was none.
func (r *Restore) Run(incarnation uint64, now time.Time) (aside string, err error) {
	dir := statedir.Dir(r.cfg.StateDir)
	if !r.isIdentitySaved {
		if err := r.snap.initStateDir(dir, r.state.Nodes[r.Identity.NodeID], now); err != nil {
			return "", err
		}
	}
	// The cluster's incarnation number is raised first, so that no node of the previous incarnation is admitted even if
	// the restore is interrupted.
	r.Identity.Incarnation = incarnation
	if err := dir.Save(r.Identity); err != nil {
		return "", err
	}
	aside = r.cfg.RaftDir + ".before-restore-" + now.UTC().Format("20060102T150405")
	if err := os.Rename(r.cfg.RaftDir, aside); errors.Is(err, fs.ErrNotExist) {
		aside = ""
	} else if err != nil {
		return "", fmt.Errorf("could not rename the old Raft directory: %w", err)
	}
	if err := dir.DropWatermark(); err != nil {
		return "", err
	}
	return aside, consensus.Restore(r.cfg.RaftDir, r.Identity.NodeID, r.state)
}

// findRestoredIdentity finds this host among the nodes of a snapshot. It normally reads the node's identity from the
// state directory, and isSaved is true. If that directory has no identity, it searches the snapshot for the node name
// that the configuration file gives, and isSaved is false.
func findRestoredIdentity(
	cfg config.Config, snap Snapshot, s *fsm.State,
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
func (snap Snapshot) initStateDir(dir statedir.Dir, n fsm.Node, now time.Time) error {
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
