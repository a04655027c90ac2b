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

	"matriarch/internal/account"
)

// Files of PostgreSQL's account are read up to here, in bytes: it can make them as large as it likes.
const (
	MaxConfSize      = 16 << 20
	MaxSmallFileSize = 64 << 10 // postmaster.pid, backup_label and the like
)

// ReplaceFile writes a file in one of PostgreSQL's directories, with the rights of its account, so that a crash leaves the old or the new
// content, never a part.
func (h *Host) ReplaceFile(path string, content []byte, mode fs.FileMode) error {
	return h.Account.Do(func() error { return writeAtomically(path, content, mode, nil) })
}

// replaceFileIfChanged is replace for content that rarely differs.
func (h *Host) replaceFileIfChanged(path string, content []byte, mode fs.FileMode) (changed bool, err error) {
	old, err := h.Account.ReadFile(path, max(MaxConfSize, int64(len(content))))
	if err == nil && bytes.Equal(old, content) {
		return false, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("read %s: %w", path, err)
	}
	return true, h.ReplaceFile(path, content, mode)
}

// writeAtomically replaces a file. owner, if any, gets it before it has a content.
func writeAtomically(path string, content []byte, mode fs.FileMode, owner func(*os.File) error) error {
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithStaticPermissions(mode))
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	defer f.Cleanup() //nolint:errcheck // after success there is nothing to clean
	if owner != nil {
		err = owner(f.File)
	}
	if err == nil {
		_, err = f.Write(content)
	}
	if err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return SyncDir(filepath.Dir(path))
}

// MakeDir creates a directory and its parents with the rights of PostgreSQL's account.
func (h *Host) MakeDir(path string, mode fs.FileMode) error {
	return h.MakeDirWith(h.Account.Do, path, mode)
}

// MakeConfiguredDir creates a directory that the node's file names, and gives it to PostgreSQL's account. It may use
// root's rights, so the path must not depend on a parameter or on a file of that account.
func (h *Host) MakeConfiguredDir(path string, mode fs.FileMode) error {
	return h.MakeDirWith(func(create func() error) error { return h.Account.WithCreateRights(path, create) }, path, mode)
}

// MakeDirWith is MakeDir with the rights that by gives.
func (h *Host) MakeDirWith(by func(func() error) error, path string, mode fs.FileMode) error {
	st, err := h.Account.Stat(path)
	switch {
	case err == nil && st.IsDir():
		return nil
	case err == nil:
		return fmt.Errorf("create directory %s: a file is in its place", path)
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("create directory %s: %w", path, err)
	}
	parent := filepath.Dir(path)
	err = by(func() error {
		if err := account.Passage(parent); err != nil {
			return err
		}
		if err := os.Mkdir(path, mode); err != nil { // what is there, a link perhaps, is not ours to change
			return err
		}
		if err := os.Chmod(path, mode); err != nil { // the umask has no say
			return err
		}
		if os.Geteuid() == 0 {
			if err := os.Lchown(path, int(h.Account.UID), int(h.Account.GID)); err != nil {
				return err
			}
		}
		return SyncDir(parent)
	})
	if err != nil {
		return fmt.Errorf("create directory %s: %w", path, err)
	}
	return nil
}

func (h *Host) Exists(path string) bool {
	_, err := h.Account.Stat(path)
	return err == nil
}

// IsEmptyDir reports whether a folder of PostgreSQL's account has nothing in it, or is not there.
func IsEmptyDir(as account.Account, dir string) (bool, error) {
	entries, err := as.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("look into the data directory: %w", err)
	}
	return len(entries) == 0, nil
}

func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("sync directory %s: %w", path, err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil {
		return fmt.Errorf("sync directory %s: %w", path, err)
	}
	return nil
}

// EditFile rewrites a file of the user's in its place, behind links, with the rights of PostgreSQL's account: that can change what the path leads to.
func (h *Host) EditFile(path string, change func([]byte) []byte) (changed bool, err error) {
	old, err := h.Account.ReadFile(path, MaxConfSize)
	if err != nil {
		return false, fmt.Errorf("edit %s: %w", path, err)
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
			_ = f.Chown(-1, int(account.Group(st))) // where the account is in that group
			return nil
		})
	})
	if err != nil {
		return false, fmt.Errorf("edit %s as %s: %w", path, h.Account.Name, err)
	}
	return true, nil
}

// RemoveFile removes a file of PostgreSQL's. A missing one is no error.
func (h *Host) RemoveFile(path string) error {
	return h.Account.Do(func() error {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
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

// RenameDurably moves a folder within the one that it is in, durably.
func RenameDurably(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

func CreateFile(path string, from io.Reader) error {
	to, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	if err == nil {
		err = to.Sync()
	}
	return errors.Join(err, to.Close())
}

func Inode(st fs.FileInfo) uint64 { return st.Sys().(*syscall.Stat_t).Ino }

// Timestamp names things that are set aside, in UTC, fine enough for two in a row.
func Timestamp(t time.Time) string { return t.UTC().Format("20060102T150405.000Z") }
