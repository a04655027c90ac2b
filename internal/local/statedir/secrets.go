package statedir

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

// NewPassword returns a password of 192 random bits.
func NewPassword() string {
	b := make([]byte, 24)
	_, _ = rand.Read(b) // It never fails.
	return base64.RawURLEncoding.EncodeToString(b)
}

// nextSuffix is the file name suffix of a new password that is not yet in use on all nodes.
const nextSuffix = ".next"

// These are the names of the passwords that Matriarch generates.
const (
	Superuser   = "superuser"   // password of the database superuser
	Replication = "replication" // password of the replication user
)

// SecretFile returns the path of the file that holds the generated password with the given name.
func (d Dir) SecretFile(name string) string { return filepath.Join(d.secretsDir(), name) }

func (d Dir) secretsDir() string { return d.path("secrets") }

// SaveSecrets writes the generated secrets, one file each.
func (d Dir) SaveSecrets(secrets map[string]string) error {
	if err := ensurePrivateDir(d.secretsDir()); err != nil {
		return fmt.Errorf("could not save secrets: %w", err)
	}
	for name, s := range secrets {
		if name != filepath.Base(name) || name == "." || name == ".." {
			return fmt.Errorf("could not save secrets: invalid secret name %q", name)
		}
		if err := writeFile(d.SecretFile(name), []byte(s+"\n")); err != nil {
			return fmt.Errorf("could not save secret %s: %w", name, err)
		}
	}
	return nil
}

// Secret reads one generated secret.
func (d Dir) Secret(name string) (string, error) {
	b, err := readFile(d.SecretFile(name))
	if err != nil {
		return "", fmt.Errorf("could not read secret %s: %w", name, err)
	}
	s := strings.TrimSpace(string(b))
	if s == "" {
		return "", message.Errorf("could not read secret %s: file %s is empty;\nHINT: copy it from another node",
			name, d.SecretFile(name))
	}
	return s, nil
}

// Secrets reads all generated secrets by name.
func (d Dir) Secrets() (map[string]string, error) {
	var entries []fs.DirEntry
	err := osuser.WithOwnRights(func() (err error) {
		entries, err = os.ReadDir(d.secretsDir())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("could not read secrets: %w", err)
	}
	out := map[string]string{}
	for _, e := range entries {
		if !e.Type().IsRegular() || strings.HasPrefix(e.Name(), ".") {
			continue
		}
		out[e.Name()], err = d.Secret(e.Name())
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// StageSecrets saves new passwords, by name, without replacing the current passwords. CommitSecrets makes them current.
func (d Dir) StageSecrets(secrets map[string]string) error {
	staged := map[string]string{}
	for name, s := range secrets {
		staged[name+nextSuffix] = s
	}
	return d.SaveSecrets(staged)
}

// StagedSecret returns the new password that a password rotation has saved under name but not yet made current, or ""
// if there is none.
func (d Dir) StagedSecret(name string) (string, error) {
	s, err := d.Secret(name + nextSuffix)
	return s, ignoreMissing(err)
}

// CommitSecrets replaces each named password by the new password that StageSecrets saved. Repeating the call does
// nothing.
func (d Dir) CommitSecrets(names ...string) error {
	for _, name := range names {
		err := osuser.WithOwnRights(func() error {
			if err := os.Rename(d.SecretFile(name+nextSuffix), d.SecretFile(name)); ignoreMissing(err) != nil {
				return err
			}
			return durable.SyncDir(d.secretsDir())
		})
		if ignoreMissing(err) != nil {
			return fmt.Errorf("could not activate secret %s: %w", name, err)
		}
	}
	return nil
}

func (d Dir) removedFile() string { return d.path("tls/removed") }

// DeleteSecrets records that the node was removed from its cluster, and deletes the passwords and the keys of the CAs.
// The node's own key remains, because the other nodes accept it only for the question whether the node was removed.
func (d Dir) DeleteSecrets() error {
	return wrap("could not delete the cluster's secrets", errors.Join(writeFile(d.removedFile(), nil),
		remove(d.CAKeyFile(), d.NextCAKeyFile(), d.OldCAKeyFile()),
		osuser.WithOwnRights(func() error {
			return errors.Join(os.RemoveAll(d.secretsDir()), durable.SyncDir(string(d)))
		})))
}

// IsRemoved reports whether DeleteSecrets was called since the node last joined.
func (d Dir) IsRemoved() bool {
	_, err := readFile(d.removedFile())
	return err == nil
}
