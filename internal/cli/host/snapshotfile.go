package host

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
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/local/statedir"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/message"
	"matriarch/internal/util/version"
)

// snapshotFile is the JSON file that "matriarch snapshot save" writes. It holds the replicated state, the CA's key and
// the passwords, so anyone who has the file can act as a node.
type snapshotFile struct {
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

func (snap snapshotFile) checksum() (string, error) {
	snap.Sum = ""
	text, err := json.Marshal(snap)
	if err != nil {
		return "", fmt.Errorf("could not compute the snapshot's checksum: %w", err)
	}
	h := sha256.Sum256(text)
	return hex.EncodeToString(h[:]), nil
}

// clusterSecrets are the secrets that every database node keeps outside the replicated state.
type clusterSecrets struct {
	ca, caKey []byte // PEM
	passwords map[string]string
}

// readClusterSecrets returns the CA with its key, and the generated passwords. On a node it reads them from the state
// directory. For a remote user it fetches them from the first node that answers.
func readClusterSecrets(ctx context.Context, cl cmdutil.Client, target cmdutil.Target) (v clusterSecrets, err error) {
	if target.User == nil {
		dir := statedir.Dir(target.Node.StateDir)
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
	return clusterSecrets{ca.Cert, ca.Key, passwords.Secrets}, err
}

func newSnapshotFile(state []byte, v clusterSecrets, now time.Time) (snapshotFile, *fsm.State, error) {
	s, err := fsm.ReadSnapshot(bytes.NewReader(state))
	if err != nil {
		return snapshotFile{}, nil, err
	}
	snap := snapshotFile{
		Format: fsm.Format, Created: now.UTC().Truncate(time.Second), Version: version.Number,
		ClusterID: s.Cluster.ID, Incarnation: s.Cluster.Incarnation, Index: s.Index,
		State: bytes.TrimSpace(state), CA: string(v.ca), CAKey: string(v.caKey), Secrets: v.passwords,
	}
	snap.Sum, err = snap.checksum()
	return snap, s, err
}

// write saves the snapshot in a new file that only its owner can read. It refuses to replace an existing file.
func (snap snapshotFile) write(path string) error {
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

func readSnapshotFile(path string) (snapshotFile, *fsm.State, error) {
	var snap snapshotFile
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
