package enroll

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"uuid"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// pendingJoin is the node ID and the key with which this host tries to join. They are saved in a file, so that every
// attempt uses the same values. A failed attempt may already have registered the node's name under that ID.
type pendingJoin struct {
	NodeID string `json:"node_id"`
	Key    []byte `json:"key"`
	CSR    []byte `json:"csr"`

	isNew bool // No earlier attempt has used these values.
}

// loadPendingJoin returns the values of an earlier attempt, or generates new ones. It writes nothing.
func loadPendingJoin(dir statedir.Dir) (pending pendingJoin, err error) {
	b, err := os.ReadFile(dir.PendingJoinFile())
	switch {
	case err == nil:
		if err := json.Unmarshal(b, &pending); err != nil {
			return pending, message.Errorf("could not parse %s: %w:\nHINT: remove the file and join again",
				dir.PendingJoinFile(), err)
		}
		return pending, nil
	case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR):
		return pending, fmt.Errorf("could not read the state of the previous join attempt: %w", err)
	}
	pending.NodeID, pending.isNew = uuid.New().String(), true
	pending.Key, pending.CSR, err = pki.NewKeyAndCSR()
	if err != nil {
		return pending, fmt.Errorf("could not generate the node's key: %w", err)
	}
	return pending, nil
}

// save writes new values to the state directory. The function discard removes the file, and the directories that were
// created for it. It keeps the file of an earlier attempt, whose outcome is unknown.
func (p pendingJoin) save(dir statedir.Dir) (discard func(), err error) {
	if !p.isNew {
		return func() {}, nil
	}
	b, err := json.Marshal(p)
	if err != nil {
		return nil, fmt.Errorf("could not encode the state of the join: %w", err)
	}
	var created []string
	for path := dir.PendingJoinFile(); ; path = filepath.Dir(path) {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		created = append(created, path)
	}
	if err := osuser.MkdirAllTraversable(string(dir)); err != nil {
		return nil, fmt.Errorf("could not create the state directory: %w", err)
	}
	if err := durable.WritePrivateFile(dir.PendingJoinFile(), b); err != nil {
		return nil, fmt.Errorf("could not save the state of the join: %w", err)
	}
	return func() {
		for _, path := range created {
			_ = os.Remove(path) // A directory that is not empty stays.
		}
	}, nil
}

// setOldRaftLogAside sets the Raft log aside if it dates from before the last disaster recovery of the cluster state.
func setOldRaftLogAside(dir statedir.Dir, raftDir string, incarnation uint64) error {
	if !dir.Exists() {
		return nil
	}
	id, err := dir.Load()
	if err != nil || id.Incarnation == incarnation {
		return err
	}
	return consensus.SetAsideIncarnation(raftDir, id.Incarnation)
}

// applyJoinResponse copies the cluster's access settings into cfg, and writes the certificates, secrets and peers to
// the state directory. It writes identity.json last, because that file makes the host a member.
func applyJoinResponse(dir statedir.Dir, cfg *config.Config, pending pendingJoin, res transport.JoinResponse) error {
	if cfg.Node.Arbiter && (len(res.CAKeyPEM) > 0 || len(res.Secrets) > 0) {
		return message.Errorf("the cluster sent its secrets to this host, but an arbiter must not have them:" +
			"\nDETAIL: nothing was written;" +
			"\nHINT: upgrade matriarch on every node")
	}
	if err := statedir.ApplyJoinSettings(cfg, res.Settings); err != nil {
		return err
	}
	cfg.Node.Site = cmp.Or(cfg.Node.Site, res.Site)
	if err := setOldRaftLogAside(dir, cfg.Complete().RaftDir, res.Incarnation); err != nil {
		return err
	}
	if err := dir.DropBootstrap(); err != nil { // An interrupted bootstrap must not create a second cluster later.
		return err
	}
	material := statedir.Material{Cert: res.CertPEM, Key: pending.Key, CA: res.CAPEM, CAKey: res.CAKeyPEM}
	if err := dir.SaveMaterial(material); err != nil {
		return err
	}
	var rot statedir.Rotation
	if r := res.Rotation; r != nil {
		rot = statedir.Rotation{NextCert: r.NextCA, NextKey: r.NextCAKey, OldCert: r.OldCA, OldKey: r.OldCAKey}
	}
	if err := dir.SaveRotation(rot); err != nil {
		return err
	}
	if err := dir.SaveSecrets(res.Secrets); err != nil {
		return err
	}
	var peers []statedir.Peer
	for _, p := range res.Peers {
		peers = append(peers, statedir.Peer{ID: fsm.NodeID(p.NodeID), Name: p.Name, Addr: p.Addr})
	}
	if err := dir.SavePeers(peers); err != nil {
		return err
	}
	id := statedir.Identity{
		ClusterID: res.ClusterID, Incarnation: res.Incarnation, NodeID: fsm.NodeID(cfg.Node.ID), Name: cfg.Node.Name,
		Fixed: statedir.FixedKeysOf(*cfg),
	}
	if err := dir.Save(id); err != nil {
		return err
	}
	if err := os.Remove(dir.PendingJoinFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("could not remove the temporary state of the join: %w", err)
	}
	return nil
}
