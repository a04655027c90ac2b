package host

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/durable"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/internal/errutil"
)

// FileAccess says who may read a file in the run directory. Only the agent writes there, so the files can be trusted.
type FileAccess int

// These are the values of FileAccess.
const (
	AgentOnly        FileAccess = iota // only the agent can read the file
	PostgresReadable                   // PostgreSQL can read the file too, as it must for configuration files
	PostgresOwned                      // PostgreSQL owns the file, as it requires for keys; the content is not trusted
)

func chooseOwnerAndMode(h *Host, access FileAccess) (uid, gid uint32, mode fs.FileMode) {
	switch {
	case os.Geteuid() != 0:
		return uint32(os.Geteuid()), uint32(os.Getegid()), 0o600
	case access == PostgresOwned:
		return h.Account.UID, h.Account.GID, 0o600
	case access == PostgresReadable:
		return 0, h.Account.GID, 0o640
	}
	return 0, 0, 0o600
}

// WriteRunFile durably writes a file in the run directory.
func (h *Host) WriteRunFile(path string, content []byte, access FileAccess) error {
	uid, gid, mode := chooseOwnerAndMode(h, access)
	return osuser.WithOwnRights(func() error {
		return writeAtomically(path, content, mode, func(f *os.File) error { return f.Chown(int(uid), int(gid)) })
	})
}

// UpdateRunFile durably writes a file in the run directory, unless the file already has the same content, owner and
// mode. It reports whether it has written the file.
func (h *Host) UpdateRunFile(path string, content []byte, access FileAccess) (changed bool, err error) {
	uid, _, mode := chooseOwnerAndMode(h, access)
	if st, err := os.Lstat(path); err == nil && st.Mode() == mode && osuser.Owner(st) == uid {
		old, err := h.ReadConfFile(path)
		if err == nil && bytes.Equal(old, content) {
			return false, nil
		}
	}
	return true, h.WriteRunFile(path, content, access)
}

// ReadRunFile reads a file in the run directory with the agent's own permissions.
func ReadRunFile(path string) (b []byte, err error) {
	// Check first, because osuser.WithOwnRights starts a thread, which is slow on a busy host.
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	err = osuser.WithOwnRights(func() error {
		b, err = os.ReadFile(path)
		return err
	})
	return b, err
}

// RemoveRunFile removes a file from the run directory. A missing file is not an error.
func RemoveRunFile(path string) error {
	return errutil.IgnoreNotExist(osuser.WithOwnRights(func() error { return os.Remove(path) }))
}

// ReadRunJSON decodes a file in the run directory. The error wraps fs.ErrNotExist if the file is missing.
func ReadRunJSON(path string, into any) error {
	b, err := ReadRunFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, into)
}

// UpdateRunJSON writes value as JSON to a file in the run directory, unless the file is already up to date.
func (h *Host) UpdateRunJSON(path string, value any, access FileAccess) error {
	b, err := json.Marshal(value)
	if err == nil {
		_, err = h.UpdateRunFile(path, b, access)
	}
	return err
}

// writeRecord durably writes record as JSON to a file that only the agent can read. It creates the run directory if
// necessary.
func (h *Host) writeRecord(path string, record any) error {
	b, err := json.MarshalIndent(record, "", "  ")
	if err := errors.Join(err, h.MakeRunDir(h.RunDir)); err != nil {
		return err
	}
	return h.WriteRunFile(path, append(b, '\n'), AgentOnly)
}

// MakeRunDirs creates the run directory with its subdirectories, and the directories of the socket and the server log.
func (h *Host) MakeRunDirs() error {
	return errors.Join(
		h.MakeRunDir(h.RunDir), h.MakeRunDir(h.PassDir()), h.MakeRunDir(h.tlsDir()),
		h.MakeConfiguredDir(h.SocketDir, 0o755), h.MakeConfiguredDir(filepath.Dir(h.ServerLogFile), 0o755),
	)
}

// MakeRunDir creates a directory that every account can read and only the agent can change.
func (h *Host) MakeRunDir(path string) error {
	if st, err := os.Lstat(path); err == nil && st.IsDir() {
		return nil
	}
	err := osuser.WithOwnRights(func() error {
		if err := osuser.MkdirAllTraversable(filepath.Dir(path)); err != nil {
			return err
		}
		if err := os.Mkdir(path, 0o700); err != nil {
			return err
		}
		return errors.Join(giveDirToRoot(path), durable.SyncDir(filepath.Dir(path)))
	})
	return errutil.Wrap(err, "could not create directory %s", path)
}

// giveDirToRoot makes root the owner of a directory. It does nothing unless the agent runs as root.
func giveDirToRoot(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	if err := os.Lchown(path, 0, 0); err != nil { // Now no other account can replace the directory.
		return err
	}
	d, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	return errors.Join(d.Chmod(0o755), d.Close())
}

// WriteSecretFile writes text to a temporary file that only PostgreSQL's OS account can read. It returns the path and a
// function that removes the file.
func (h *Host) WriteSecretFile(text string) (path string, remove func(), err error) {
	if err := h.MakeRunDirs(); err != nil {
		return "", nil, err
	}
	path = filepath.Join(h.PassDir(), "tool-"+rand.Text())
	if err := h.WriteRunFile(path, []byte(text), PostgresOwned); err != nil {
		return "", nil, fmt.Errorf("could not write a password file: %w", err)
	}
	return path, func() { _ = RemoveRunFile(path) }, nil
}

// AdoptionRecord stores where an adopted server keeps its configuration files. An adopted server is an existing
// PostgreSQL server that Matriarch has taken over.
type AdoptionRecord struct {
	ConfigFile string `json:"config_file,omitempty"` // postgresql.conf, when it is not in the data directory
	HBAFile    string `json:"hba_file,omitempty"`    // the pg_hba.conf that the server reads until its next start
	IdentFile  string `json:"ident_file,omitempty"`  // the pg_ident.conf that it reads until then
	// RulesDigest identifies the rules for clients that HBAFile had at the adoption.
	RulesDigest string `json:"rules_digest,omitempty"`
}

// AdoptionRecordFile returns the path of adopted.json, which stores where an adopted server's configuration files are.
func AdoptionRecordFile(c Config) string { return filepath.Join(c.RunDir, "adopted.json") }

// ReadAdoptionRecord reads the saved paths of an adopted server's configuration files. Without adopted.json the result
// is empty.
func ReadAdoptionRecord(c Config) (a AdoptionRecord, err error) {
	err = errutil.IgnoreNotExist(ReadRunJSON(AdoptionRecordFile(c), &a))
	return a, errutil.Wrap(err, "could not read the adoption record %s", AdoptionRecordFile(c))
}

// WriteAdoptionRecord durably saves the paths of an adopted server's configuration files in adopted.json.
func (h *Host) WriteAdoptionRecord(a AdoptionRecord) error {
	return h.writeRecord(AdoptionRecordFile(h.Config), a)
}

// Location holds the directories and the address with which the server was started. The agent saves these values in a
// file that only root can write, and reads them back after its own restart. It cannot take them from the postmaster's
// command line: PostgreSQL's OS account can overwrite that command line, and could thereby make root create arbitrary
// directories.
type Location struct {
	DataDir         string `json:"data_dir"`
	SocketDir       string `json:"socket_dir"`
	ListenAddresses string `json:"listen_addresses"`
	Port            int    `json:"port"`
}

func locationFile(runDir string) string { return filepath.Join(runDir, "location.json") }

// RecordLocation saves the directories and the address of the server that is about to start in the run directory.
func (h *Host) RecordLocation() error {
	at := Location{h.DataDir, h.SocketDir, h.ListenAddresses, h.Port}
	return h.UpdateRunJSON(locationFile(h.RunDir), at, PostgresReadable)
}

// ReadLocation returns the directories and the address with which the server was last started. The error wraps
// fs.ErrNotExist if no server has been started.
func ReadLocation(runDir string) (at Location, err error) {
	err = ReadRunJSON(locationFile(runDir), &at)
	return at, errutil.Wrap(err, "could not read the recorded location of the running PostgreSQL server")
}
