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
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/identity"
	"matriarch/internal/version"
)

const backupFormat = 1

// backup is the file that `snapshot save` writes: all that the control plane is made of. Whoever has it can become a node.
type backup struct {
	Format      int               `json:"format"`
	Made        time.Time         `json:"made"`
	Version     string            `json:"version"` // of the binary that wrote it
	ClusterID   string            `json:"cluster_id"`
	Incarnation uint64            `json:"incarnation"`
	Index       uint64            `json:"index"`
	State       json.RawMessage   `json:"state"` // see fsm.ReadSnapshot
	CA          string            `json:"ca"`
	CAKey       string            `json:"ca_key"`
	Secrets     map[string]string `json:"secrets"`
	Sum         string            `json:"sha256"` // of the rest
}

func (b backup) sum() (string, error) {
	b.Sum = ""
	text, err := json.Marshal(b)
	if err != nil {
		return "", fmt.Errorf("checksum the snapshot: %w", err)
	}
	h := sha256.Sum256(text)
	return hex.EncodeToString(h[:]), nil
}

// vault is what every node has besides the state.
type vault struct {
	ca, key []byte // PEM
	secrets map[string]string
}

// vaultOf reads this node's state directory, or, from elsewhere, asks the node that answers.
func vaultOf(ctx context.Context, cl cmdutil.Client, target cmdutil.Target) (v vault, err error) {
	if target.User == nil {
		dir := identity.Dir(target.Node.StateDir)
		ca, err := dir.CA()
		if err != nil {
			return v, err
		}
		v.ca = ca.CertPEM()
		if v.key, err = ca.KeyPEM(); err != nil {
			return v, fmt.Errorf("read the CA key: %w", err)
		}
		v.secrets, err = dir.Secrets()
		return v, err
	}
	st, err := cl.Status(ctx)
	if err != nil {
		return v, err
	}
	n, _ := st.Me()
	passwords, err := admin.Keys.Send(ctx, cl, n, admin.KeysRequest{Do: admin.KeysHand})
	if err != nil {
		return v, err
	}
	ca, err := admin.Keys.Send(ctx, cl, n, admin.KeysRequest{Do: admin.KeysHand, CA: passwords.Report.Signing})
	return vault{ca.Cert, ca.Key, passwords.Secrets}, err
}

// newBackup is a state with what every node has besides.
func newBackup(state []byte, v vault, now time.Time) (backup, *fsm.State, error) {
	s, err := fsm.ReadSnapshot(bytes.NewReader(state))
	if err != nil {
		return backup{}, nil, err
	}
	b := backup{
		Format: backupFormat, Made: now.UTC().Truncate(time.Second), Version: version.Number, ClusterID: s.Cluster.ID, Incarnation: s.Cluster.Incarnation, Index: s.Index,
		State: bytes.TrimSpace(state), CA: string(v.ca), CAKey: string(v.key), Secrets: v.secrets,
	}
	b.Sum, err = b.sum()
	return b, s, err
}

// write makes a file that did not exist, readable for its owner only.
func (b backup) write(path string) error {
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("write %s: it exists: name another file", path)
	}
	text, err := json.Marshal(b)
	if err == nil {
		err = renameio.WriteFile(path, append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("write the snapshot: %w", err)
	}
	return nil
}

func readBackup(path string) (backup, *fsm.State, error) {
	var b backup
	text, err := os.ReadFile(path)
	if err != nil {
		return b, nil, fmt.Errorf("read the snapshot: %w", err)
	}
	if err := json.Unmarshal(text, &b); err != nil {
		return b, nil, fmt.Errorf("read the snapshot: %s is not a file of `matriarch snapshot save`: %w", path, err)
	}
	if b.Format > backupFormat {
		return b, nil, fmt.Errorf("read the snapshot: %s was written by matriarch %s in a form that this one does not know: install a newer one", path, b.Version)
	}
	if sum, err := b.sum(); err != nil || sum != b.Sum {
		return b, nil, fmt.Errorf("read the snapshot: %s is damaged or was changed: its checksum does not match; take another copy", path)
	}
	s, err := fsm.ReadSnapshot(bytes.NewReader(b.State))
	return b, s, err
}
