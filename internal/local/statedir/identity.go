package statedir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

// ErrNotMember means that the state directory has no identity, because the host has not bootstrapped or joined a
// cluster yet.
var ErrNotMember = message.Errorf("this host does not belong to a cluster yet:" +
	"\nHINT: create one with 'matriarch bootstrap' or join one with 'matriarch join'")

// Identity names this node and its cluster. The node's certificate contains the same node ID and cluster ID.
type Identity struct {
	ClusterID   string     `json:"cluster_id"`
	Incarnation uint64     `json:"incarnation"` // raised by each disaster recovery; checked in every handshake
	NodeID      fsm.NodeID `json:"node_id"`
	Name        string     `json:"name"`
	Fixed       FixedKeys  `json:"fixed,omitzero"`
}

// identityFile is the content of identity.json. Its Format is the fsm.Format of the whole state directory.
type identityFile struct {
	Format int `json:"format"`
	Identity
}

// Peer is another node and its last known address. A starting node uses that address only for its first contact with
// the cluster.
type Peer struct {
	ID   fsm.NodeID `json:"id"`
	Name string     `json:"name"`
	Addr string     `json:"addr"` // host:port of the peer port

	Group fsm.GroupID `json:"group,omitempty"` // for shell completion; known once the node has run
}

// Dir is the path of a node's state directory, which the setting state_dir configures.
type Dir string

// File returns the path of identity.json. The file exists only if the node belongs to a cluster.
func (d Dir) File() string { return d.path("identity.json") }

// PeersFile returns the path of the file that lists the other nodes' last known addresses.
func (d Dir) PeersFile() string { return d.path("peers.json") }

// PendingJoinFile returns the path of the file that exists while a join is unfinished.
func (d Dir) PendingJoinFile() string { return d.path("join.json") }

// WatermarkFile returns the path of the file that records the last Raft log index that this node has applied.
func (d Dir) WatermarkFile() string { return d.path("applied-index") }

// DropWatermark deletes the record of the last applied Raft index. Call it when the Raft log is replaced on purpose;
// the node would otherwise take the new log for an outdated copy.
func (d Dir) DropWatermark() error { return remove(d.WatermarkFile()) }

func (d Dir) path(name string) string { return filepath.Join(string(d), name) }

// Exists reports whether the state directory has an identity, which means that the node belongs to a cluster.
func (d Dir) Exists() bool {
	_, err := os.Stat(d.File()) // Stat works even if the file is not readable.
	return err == nil
}

// Load reads the node's identity. The error wraps ErrNotMember if the state directory has none. Load also
// refuses a state directory of another format.
func (d Dir) Load() (Identity, error) {
	var id identityFile
	err := readJSON(d.File(), &id)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Identity{}, fmt.Errorf("could not read %s: %w", d.File(), ErrNotMember)
	case err != nil:
		return Identity{}, fmt.Errorf("could not read the file with this node's name and cluster ID: %w", err)
	case id.ClusterID == "" || id.NodeID == "" || id.Name == "" || id.Incarnation == 0:
		return Identity{}, message.Errorf(
			"file %s, which stores this node's name and cluster ID, is incomplete:"+
				"\nHINT: restore it from a backup, or empty %s and join again", d.File(), d)
	}
	if err := fsm.CheckFormat(id.Format); err != nil {
		return Identity{}, fmt.Errorf("cannot use state directory %s: %w", d, err)
	}
	return id.Identity, nil
}

// Save writes the node's identity file. The caller must save the keys and secrets first, because the existence of the
// identity file marks the state directory as complete.
func (d Dir) Save(id Identity) error {
	err := osuser.WithOwnRights(func() error { return osuser.MkdirAllTraversable(string(d)) })
	if err == nil {
		err = writeJSON(d.File(), identityFile{fsm.Format, id})
	}
	return wrap("could not save the file with this node's name and cluster ID", err)
}

// Peers reads the last known addresses of the other nodes. A missing file gives an empty list.
func (d Dir) Peers() ([]Peer, error) {
	var out []Peer
	if err := readJSON(d.PeersFile(), &out); ignoreMissing(err) != nil {
		return nil, fmt.Errorf("could not read the list of known peers: %w", err)
	}
	return out, nil
}

// SavePeers replaces the list of known peers.
func (d Dir) SavePeers(peers []Peer) error {
	return wrap("could not save the list of known peers", writeJSON(d.PeersFile(), peers))
}

func (d Dir) supersededFile() string { return d.path("superseded.json") }

// Superseded returns the saved record that a disaster recovery has rebuilt the cluster without this node. It returns
// the zero value if there is no such record. The record contains the recovered cluster's incarnation number, a counter
// that each disaster recovery increments. The record has no effect once the node has joined the recovered cluster with
// 'matriarch join'.
func (d Dir) Superseded() (fsm.Superseded, error) {
	var by fsm.Superseded
	if err := readJSON(d.supersededFile(), &by); ignoreMissing(err) != nil {
		return fsm.Superseded{}, fmt.Errorf("could not check whether 'matriarch recover' has replaced this "+
			"node's cluster: %w",
			err)
	}
	return by, nil
}

// SaveSuperseded durably records that a disaster recovery has rebuilt the cluster without this node.
func (d Dir) SaveSuperseded(by fsm.Superseded) error { return writeJSON(d.supersededFile(), by) }

// BootstrapFile returns the path of the file in which 'matriarch bootstrap' leaves the command that creates the
// cluster. The file exists until the Raft log has that command.
func (d Dir) BootstrapFile() string { return d.path("bootstrap.json") }

// LoadBootstrap reads the saved command that creates a new cluster. The result pending is false if there is no such
// command, because it has already been written to the Raft log.
func (d Dir) LoadBootstrap() (first fsm.Bootstrap, pending bool, err error) {
	var b []byte
	err = osuser.WithOwnRights(func() error {
		b, err = os.ReadFile(d.BootstrapFile())
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return first, false, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &first)
	}
	if err != nil {
		return first, false, fmt.Errorf("could not read the bootstrap file: %w", err)
	}
	return first, true, nil
}

// DropBootstrap deletes the saved command that creates a new cluster. Call it once the Raft log has the command.
func (d Dir) DropBootstrap() error {
	return wrap("could not remove the bootstrap file", remove(d.BootstrapFile()))
}

// DropIdentity deletes the identity file, so that the host belongs to no cluster.
func (d Dir) DropIdentity() error {
	return wrap("could not remove the identity file", remove(d.File()))
}

// RebalanceFile returns the path of a marker file that requests a rebalance of shards. 'matriarch join --rebalance'
// creates the file, and it is removed when shards have begun to move.
func (d Dir) RebalanceFile() string { return d.path("rebalance-wanted") }
