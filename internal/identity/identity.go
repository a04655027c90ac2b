package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/fsm"
	"matriarch/internal/account"
)

// ErrNone says that this state directory belongs to no cluster yet.
var ErrNone = errors.New("this host belongs to no cluster yet: start one with 'matriarch bootstrap' or join one with 'matriarch join'")

// Identity is who this node is. The certificate says the same of node and cluster.
type Identity struct {
	ClusterID   string     `json:"cluster_id"`
	Incarnation uint64     `json:"incarnation"` // of the control plane, part of every handshake
	NodeID      fsm.NodeID `json:"node_id"`
	Name        string     `json:"name"`
}

// Peer is a node and where it was last known to be: for first contact only.
type Peer struct {
	ID   fsm.NodeID `json:"id"`
	Name string     `json:"name"`
	Addr string     `json:"addr"` // host:port of the peer port

	Group fsm.GroupID `json:"group,omitempty"` // for the completion of shells; known once the node has run
}

// Dir is a node's state directory, config key state_dir.
type Dir string

// File is identity.json, whose presence says that the directory belongs to a cluster.
func (d Dir) File() string { return d.path("identity.json") }

// PeersFile lists the last known peers.
func (d Dir) PeersFile() string { return d.path("peers.json") }

// WatermarkFile records how far this node has applied the Raft log.
func (d Dir) WatermarkFile() string { return d.path("applied-index") }

// DropWatermark removes WatermarkFile, for a log that is replaced on purpose.
func (d Dir) DropWatermark() error { return remove(d.WatermarkFile()) }

func (d Dir) path(name string) string { return filepath.Join(string(d), name) }

// Exists reports whether the directory belongs to a cluster.
func (d Dir) Exists() bool {
	_, err := os.Stat(d.File()) // readable or not
	return err == nil
}

// Load reads the identity; ErrNone when there is none.
func (d Dir) Load() (Identity, error) {
	var id Identity
	err := readJSON(d.File(), &id)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Identity{}, fmt.Errorf("read %s: %w", d.File(), ErrNone)
	case err != nil:
		return Identity{}, fmt.Errorf("read identity: %w", err)
	case id.ClusterID == "" || id.NodeID == "" || id.Name == "" || id.Incarnation == 0:
		return Identity{}, fmt.Errorf("read identity: %s is incomplete: restore it from a backup, or empty %s and join again",
			d.File(), d)
	}
	return id, nil
}

// Save writes the identity. Keys and secrets must be in place before it.
func (d Dir) Save(id Identity) error {
	err := account.WithOwnRights(func() error { return account.MkdirAllTraversable(string(d)) })
	if err != nil {
		return fmt.Errorf("save identity: %w", err)
	}
	return wrap("save identity", writeJSON(d.File(), id))
}

// Peers reads the last known peers; none is no error.
func (d Dir) Peers() ([]Peer, error) {
	var out []Peer
	if err := readJSON(d.PeersFile(), &out); ignoreMissing(err) != nil {
		return nil, fmt.Errorf("read peers: %w", err)
	}
	return out, nil
}

// SavePeers replaces the list of known peers.
func (d Dir) SavePeers(peers []Peer) error {
	return wrap("save peers", writeJSON(d.PeersFile(), peers))
}

func (d Dir) supersededFile() string { return d.path("superseded.json") }

// Superseded returns the newer incarnation that this node has learned of, or the zero value. The record has no effect
// once the node's own incarnation has reached it, which 'matriarch join' brings about.
func (d Dir) Superseded() (fsm.Superseded, error) {
	var by fsm.Superseded
	if err := readJSON(d.supersededFile(), &by); ignoreMissing(err) != nil {
		return fsm.Superseded{}, fmt.Errorf("read whether this node is superseded: %w", err)
	}
	return by, nil
}

// SaveSuperseded durably records a newer incarnation.
func (d Dir) SaveSuperseded(by fsm.Superseded) error { return writeJSON(d.supersededFile(), by) }

// FirstFile holds the first command of a new cluster from bootstrap until its Raft log has it.
func (d Dir) FirstFile() string { return d.path("bootstrap.json") }

// First reads the first command of a cluster; pending is false once its Raft log has it.
func (d Dir) First() (first fsm.Bootstrap, pending bool, err error) {
	var b []byte
	err = account.WithOwnRights(func() error {
		b, err = os.ReadFile(d.FirstFile())
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return first, false, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &first)
	}
	if err != nil {
		return first, false, fmt.Errorf("read the first command: %w", err)
	}
	return first, true, nil
}

// DropFirst removes the first command: the Raft log has it.
func (d Dir) DropFirst() error {
	return wrap("forget the first command", account.WithOwnRights(func() error { return os.Remove(d.FirstFile()) }))
}

// RebalanceFile is there from a join with --rebalance until shards have begun to move.
func (d Dir) RebalanceFile() string { return d.path("rebalance-wanted") }
