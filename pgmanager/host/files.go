package host

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/google/renameio/v2"

	"matriarch/internal/util/durable"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/internal/errutil"
)

// These size limits, in bytes, protect the agent when it reads files that PostgreSQL's OS account can make arbitrarily
// large.
const (
	MaxConfSize      = 16 << 20
	MaxSmallFileSize = 64 << 10 // postmaster.pid, backup_label and the like
)

// ReadConfFile reads a file of at most MaxConfSize bytes with the rights of PostgreSQL's account.
func (h *Host) ReadConfFile(path string) ([]byte, error) {
	return h.Account.ReadFile(path, MaxConfSize)
}

// ReadSmallFile reads a file of at most MaxSmallFileSize bytes with the rights of PostgreSQL's account.
func (h *Host) ReadSmallFile(path string) ([]byte, error) {
	return h.Account.ReadFile(path, MaxSmallFileSize)
}

// ReplaceFile atomically replaces a file in one of PostgreSQL's directories, with the rights of its account. Only that
// account can read the file.
func (h *Host) ReplaceFile(path string, content []byte) error {
	return h.Account.Do(func() error { return writeAtomically(path, content, 0o600, nil) })
}

// writeAtomically durably replaces a file. If setOwner is not nil, it is called before the content is written.
func writeAtomically(path string, content []byte, mode fs.FileMode, setOwner func(*os.File) error) error {
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)),
		renameio.WithStaticPermissions(mode))
	if err != nil {
		return fmt.Errorf("could not write %s: %w", path, err)
	}
	defer f.Cleanup() //nolint:errcheck // after success there is nothing to clean
	if setOwner != nil {
		err = setOwner(f.File)
	}
	if err == nil {
		_, err = f.Write(content)
	}
	if err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if err != nil {
		return fmt.Errorf("could not write %s: %w", path, err)
	}
	return durable.SyncDir(filepath.Dir(path))
}

// MakeDir creates a directory and its parents with the rights of PostgreSQL's account.
func (h *Host) MakeDir(path string, mode fs.FileMode) error {
	return h.MakeDirWith(h.Account.Do, path, mode)
}

// MakeConfiguredDir creates a directory that is named in the node's configuration file, and makes PostgreSQL's OS
// account its owner. It may use root's privileges. The caller must therefore never pass a path that this account can
// influence, such as a PostgreSQL parameter.
func (h *Host) MakeConfiguredDir(path string, mode fs.FileMode) error {
	return h.MakeDirWith(func(create func() error) error { return h.Account.WithCreateRights(path, create) }, path,
		mode)
}

// MakeDirWith creates a missing directory and its parents, and makes PostgreSQL's OS account the directory's owner. The
// system calls run inside runWithRights, which chooses the privileges for them.
func (h *Host) MakeDirWith(runWithRights func(func() error) error, path string, mode fs.FileMode) (err error) {
	defer errutil.WrapResult(&err, "could not create directory %s", path)
	st, err := h.Account.Stat(path)
	switch {
	case err == nil && st.IsDir():
		return nil
	case err == nil:
		return errors.New("the path exists and is not a directory")
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	parent := filepath.Dir(path)
	return runWithRights(func() error {
		if err := osuser.MkdirAllTraversable(parent); err != nil {
			return err
		}
		if err := os.Mkdir(path, mode); err != nil { // An existing entry, which may be a link, must not be changed.
			return err
		}
		if err := os.Chmod(path, mode); err != nil { // The umask must not apply.
			return err
		}
		if os.Geteuid() == 0 {
			if err := os.Lchown(path, int(h.Account.UID), int(h.Account.GID)); err != nil {
				return err
			}
		}
		return durable.SyncDir(parent)
	})
}

// Exists reports whether a file exists at path and is visible to PostgreSQL's OS account.
func (h *Host) Exists(path string) bool {
	_, err := h.Account.Stat(path)
	return err == nil
}

// IsEmptyDir reports whether a directory is empty or missing.
func IsEmptyDir(osAccount osuser.Account, dir string) (bool, error) {
	entries, err := osAccount.ReadDir(dir)
	if errutil.IgnoreNotExist(err) != nil {
		return false, fmt.Errorf("could not list the data directory: %w", err)
	}
	return len(entries) == 0, nil
}

// EditFile atomically replaces the content of a user's file with the result of change, following symbolic links. It
// uses the permissions of PostgreSQL's OS account, because that account could redirect the path to any other file.
func (h *Host) EditFile(path string, change func([]byte) []byte) (changed bool, err error) {
	old, err := h.ReadConfFile(path)
	if err != nil {
		return false, fmt.Errorf("could not edit %s: %w", path, err)
	}
	text := change(old)
	if bytes.Equal(text, old) {
		return false, nil
	}
	err = h.Account.Do(func() error {
		real, err := filepath.EvalSymlinks(path)
		if err != nil {
			return err
		}
		st, err := os.Stat(real)
		if err != nil {
			return err
		}
		return writeAtomically(real, text, st.Mode().Perm(), func(f *os.File) error {
			_ = f.Chown(-1, int(osuser.Group(st))) // This fails unless the account is in that group.
			return nil
		})
	})
	if err != nil {
		return false, fmt.Errorf("could not edit %s as %s: %w", path, h.Account.Name, err)
	}
	return true, nil
}

// RemoveFile removes a file with the rights of PostgreSQL's account. A missing file is not an error.
func (h *Host) RemoveFile(path string) error {
	return h.Account.Do(func() error { return errutil.IgnoreNotExist(os.Remove(path)) })
}

// RemoveAll removes a directory and its contents with the rights of PostgreSQL's account.
func (h *Host) RemoveAll(path string) error {
	return h.Account.Do(func() error { return os.RemoveAll(path) })
}

// CheckWritable returns an error unless PostgreSQL's account can create a file in dir.
func (h *Host) CheckWritable(dir string) error {
	return h.Account.Do(func() error {
		f, err := os.CreateTemp(dir, ".matriarch-")
		if err != nil {
			return err
		}
		return errors.Join(f.Close(), os.Remove(f.Name()))
	})
}

// RenameDurably renames a file or directory within its parent, and syncs the parent.
func RenameDurably(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(to))
}

// CreateFile writes and syncs a file that must not exist yet.
func CreateFile(path string, content io.Reader) error {
	to, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, content)
	if err == nil {
		err = to.Sync()
	}
	return errors.Join(err, to.Close())
}

// Inode returns the inode number of a file.
func Inode(st fs.FileInfo) uint64 { return st.Sys().(*syscall.Stat_t).Ino }

// Timestamp formats a time in UTC for use in a directory name. It includes milliseconds to keep the names distinct.
func Timestamp(t time.Time) string { return t.UTC().Format("20060102T150405.000Z") }

// ResolvePath returns path if it is absolute, and otherwise joins it to dir.
func ResolvePath(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}
