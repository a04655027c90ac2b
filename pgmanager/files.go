package pgmanager

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/renameio/v2"
	"github.com/jackc/pgx/v5"

	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
)

// Files of PostgreSQL's account are read up to here, in bytes: it can make them as large as it likes.
const (
	mostConf  = 16 << 20
	mostSmall = 64 << 10 // postmaster.pid, backup_label and the like
)

// replace writes a file in one of PostgreSQL's directories, with the rights of its account, so that a crash leaves the old or the new
// content, never a part.
func (m *Manager) replace(path string, content []byte, mode fs.FileMode) error {
	return m.os.Do(func() error { return write(path, content, mode, nil) })
}

// replaceIfChanged is replace for content that rarely differs.
func (m *Manager) replaceIfChanged(path string, content []byte, mode fs.FileMode) (changed bool, err error) {
	old, err := m.os.ReadFile(path, max(mostConf, int64(len(content))))
	if err == nil && bytes.Equal(old, content) {
		return false, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("read %s: %w", path, err)
	}
	return true, m.replace(path, content, mode)
}

// write replaces a file. owner, if any, gets it before it has a content.
func write(path string, content []byte, mode fs.FileMode, owner func(*os.File) error) error {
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
	return syncDir(filepath.Dir(path))
}

// makeDir creates a directory and its parents with the rights of PostgreSQL's account.
func (m *Manager) makeDir(path string, mode fs.FileMode) error {
	return m.makeDirBy(m.os.Do, path, mode)
}

// makeConfiguredDir creates a directory that the node's file names, and gives it to PostgreSQL's account. It may use
// root's rights, so the path must not depend on a parameter or on a file of that account.
func (m *Manager) makeConfiguredDir(path string, mode fs.FileMode) error {
	return m.makeDirBy(func(create func() error) error { return m.os.WithCreateRights(path, create) }, path, mode)
}

// makeDirBy is makeDir with the rights that by gives.
func (m *Manager) makeDirBy(by func(func() error) error, path string, mode fs.FileMode) error {
	st, err := m.os.Stat(path)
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
			if err := os.Lchown(path, int(m.os.UID), int(m.os.GID)); err != nil {
				return err
			}
		}
		return syncDir(parent)
	})
	if err != nil {
		return fmt.Errorf("create directory %s: %w", path, err)
	}
	return nil
}

func (m *Manager) exists(path string) bool {
	_, err := m.os.Stat(path)
	return err == nil
}

// isEmpty reports whether a folder of PostgreSQL's account has nothing in it, or is not there.
func isEmpty(as account.Account, dir string) (bool, error) {
	entries, err := as.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("look into the data directory: %w", err)
	}
	return len(entries) == 0, nil
}

func syncDir(path string) error {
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

// makeStandby gives a data directory all that it needs before it may be started. The signal file comes first: from there
// on nothing can start it writable.
func (m *Manager) makeStandby(dir string) error {
	if err := m.ensureSignal(dir); err != nil {
		return err
	}
	if err := m.ensureInclude(dir); err != nil {
		return err
	}
	_, err := m.stripAutoConf(dir)
	return err
}

func (m *Manager) ensureSignal(dir string) error {
	_, err := m.replaceIfChanged(filepath.Join(dir, "standby.signal"), nil, 0o600)
	return err
}

// ensureInclude makes postgresql.conf read the managed file. A clone of a server whose configuration lives elsewhere
// brings none along and gets one.
func (m *Manager) ensureInclude(dir string) error {
	path := m.cfg.ConfigFile
	if path == filepath.Join(m.cfg.DataDir, "postgresql.conf") {
		path = filepath.Join(dir, "postgresql.conf")
	}
	include := func(old []byte) []byte {
		text, _ := pgconf.EnsureInclude(old, m.cfg.managedFile())
		return text
	}
	_, err := m.edit(path, include)
	if errors.Is(err, fs.ErrNotExist) {
		return m.replace(path, include(nil), 0o600)
	}
	return err
}

// includeLast makes the include of the managed file the last line of postgresql.conf again. A server that was adopted
// or started by hand reads the managed settings only through that line. Before an adoption the file is left alone.
func (m *Manager) includeLast() error {
	if !m.exists(m.cfg.managedFile()) {
		return nil
	}
	return m.ensureInclude(m.cfg.DataDir)
}

// resetSystem takes back what ALTER SYSTEM set on a running server for settings that are ours. The server does it itself, as a session may be changing
// its file. It reads that again at the next reload.
func (m *Manager) resetSystem(ctx context.Context, c *pgx.Conn) (removed []string, err error) {
	b, err := m.os.ReadFile(filepath.Join(m.cfg.DataDir, autoConf), mostConf)
	if err != nil {
		return nil, fmt.Errorf("read the settings of ALTER SYSTEM: %w", err)
	}
	_, removed = pgconf.StripManaged(b)
	m.countSyncReset(removed)
	return removed, m.reset(ctx, c, removed, "they would override the managed ones")
}

// countSyncReset advances Observation.SyncResets if the removed settings include synchronous_standby_names.
func (m *Manager) countSyncReset(removed []string) {
	if slices.Contains(removed, "synchronous_standby_names") {
		m.syncResets.Add(1)
	}
}

func (m *Manager) reset(ctx context.Context, c *pgx.Conn, names []string, why string) error {
	if len(names) == 0 {
		return nil
	}
	m.log.Warn("settings of ALTER SYSTEM are reset", "settings", names, "reason", why)
	for _, name := range names {
		if _, err := c.Exec(ctx, "ALTER SYSTEM RESET "+name); err != nil {
			return fmt.Errorf("reset the setting %s: %w", name, err)
		}
	}
	return nil
}

// stripAutoConf removes from a data directory without a server what ALTER SYSTEM or pg_basebackup -R wrote for settings that are ours.
func (m *Manager) stripAutoConf(dir string) (removed []string, err error) {
	path := filepath.Join(dir, autoConf)
	old, err := m.os.ReadFile(path, mostConf)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	text, removed := pgconf.StripManaged(old)
	if len(removed) == 0 {
		return nil, nil
	}
	m.log.Warn("settings in postgresql.auto.conf removed, they would override the managed ones", "path", path, "settings", removed)
	return removed, m.replace(path, text, 0o600)
}

// Standby reports whether the data directory has standby.signal.
func (m *Manager) Standby() bool { return m.exists(filepath.Join(m.cfg.DataDir, "standby.signal")) }
