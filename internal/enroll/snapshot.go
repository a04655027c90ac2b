package enroll

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/google/renameio/v2"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/message"
	"matriarch/internal/util/version"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// Snapshot is the JSON file that "matriarch snapshot save" writes. It holds the replicated state, the CA's key and
// the passwords, so anyone who has the file can act as a node.
type Snapshot struct {
	Format      int               `json:"format"`
	Created     time.Time         `json:"created"`
	Version     string            `json:"version"` // of the binary that wrote it
	ClusterID   string            `json:"cluster_id"`
	Incarnation uint64            `json:"incarnation"`
	Index       uint64            `json:"index"`
	State       json.RawMessage   `json:"state"` // the replicated state, as a Raft snapshot
	CA          string            `json:"ca"`
	CAKey       string            `json:"ca_key"`
	Secrets     map[string]string `json:"secrets"`
	Sum         string            `json:"sha256"` // the checksum of all other fields
}

func (snap Snapshot) checksum() (string, error) {
	snap.Sum = ""
	text, err := json.Marshal(snap)
	if err != nil {
		return "", fmt.Errorf("could not compute the snapshot's checksum: %w", err)
	}
	h := sha256.Sum256(text)
	return hex.EncodeToString(h[:]), nil
}

// Secrets are the secrets that every database node keeps outside the replicated state.
type Secrets struct {
	ca, caKey []byte // PEM
	passwords map[string]string
}

// ReadSecrets reads the CA with its key, and the generated passwords, from a database node's state directory.
func ReadSecrets(dir statedir.Dir) (v Secrets, err error) {
	ca, err := dir.CA()
	if err != nil {
		return v, err
	}
	v.ca = ca.CertPEM()
	v.caKey, err = ca.KeyPEM()
	if err != nil {
		return v, fmt.Errorf("could not read the CA key: %w", err)
	}
	v.passwords, err = dir.Secrets()
	return v, err
}

// StatusSender calls the nodes of a cluster, and reads the status of the first one that answers.
type StatusSender interface {
	rpc.Sender
	Status(ctx context.Context) (view.Status, error)
}

// FetchSecrets is ReadSecrets for a remote user. It asks the first node that answers.
func FetchSecrets(ctx context.Context, cl StatusSender) (v Secrets, err error) {
	st, err := cl.Status(ctx)
	if err != nil {
		return v, err
	}
	n, _ := st.OwnNode()
	passwords, err := certificates.Keys.Send(ctx, cl, n, certificates.KeysRequest{Do: certificates.KeysExport})
	if err != nil {
		return v, err
	}
	exportCA := certificates.KeysRequest{Do: certificates.KeysExport, CA: passwords.Report.Signing}
	ca, err := certificates.Keys.Send(ctx, cl, n, exportCA)
	return Secrets{ca.Cert, ca.Key, passwords.Secrets}, err
}

// NewSnapshot combines a Raft snapshot with the cluster's secrets. It also returns the decoded state.
func NewSnapshot(state []byte, v Secrets, now time.Time) (Snapshot, *fsm.State, error) {
	s, err := fsm.ReadSnapshot(bytes.NewReader(state))
	if err != nil {
		return Snapshot{}, nil, err
	}
	snap := Snapshot{
		Format: fsm.Format, Created: now.UTC().Truncate(time.Second), Version: version.Number,
		ClusterID: s.Cluster.ID, Incarnation: s.Cluster.Incarnation, Index: s.Index,
		State: bytes.TrimSpace(state), CA: string(v.ca), CAKey: string(v.caKey), Secrets: v.passwords,
	}
	snap.Sum, err = snap.checksum()
	return snap, s, err
}

// Write saves the snapshot in a new file that only its owner can read. It refuses to replace an existing file.
func (snap Snapshot) Write(path string) error {
	if _, err := os.Lstat(path); err == nil {
		return message.Errorf("file %s already exists:\nHINT: choose another name for the snapshot", path)
	}
	text, err := json.Marshal(snap)
	if err == nil {
		err = renameio.WriteFile(path, append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("could not write the snapshot: %w", err)
	}
	return nil
}

// ReadSnapshot reads a snapshot file, and verifies its checksum. It also returns the decoded state.
func ReadSnapshot(path string) (Snapshot, *fsm.State, error) {
	var snap Snapshot
	text, err := os.ReadFile(path)
	if err != nil {
		return snap, nil, fmt.Errorf("could not read the snapshot: %w", err)
	}
	if err := json.Unmarshal(text, &snap); err != nil {
		return snap, nil, fmt.Errorf("file %s is not a snapshot from 'matriarch snapshot save': %w", path, err)
	}
	if err := fsm.CheckFormat(snap.Format); err != nil && snap.Version != "" { // Other JSON fails the checksum.
		return snap, nil, fmt.Errorf("could not read snapshot %s of matriarch %s: %w", path, snap.Version, err)
	}
	if sum, err := snap.checksum(); err != nil || sum != snap.Sum {
		return snap, nil, message.Errorf("snapshot %s is damaged or was modified: its checksum does not match;"+
			"\nHINT: use another snapshot file", path)
	}
	s, err := fsm.ReadSnapshot(bytes.NewReader(snap.State))
	return snap, s, err
}
