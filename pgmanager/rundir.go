package pgmanager

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/account"
)

// reader says who may read a file in RunDir. Only this process writes there: what it reads back can be believed.
type reader int

const (
	ours     reader = iota // this process alone
	readable               // PostgreSQL too: its settings
	owned                  // PostgreSQL as the owner, on which it insists with keys and passwords; nothing is concluded from these
)

func (m *Manager) modeFor(who reader) (uid, gid uint32, mode fs.FileMode) {
	switch {
	case os.Geteuid() != 0:
		return uint32(os.Geteuid()), uint32(os.Getegid()), 0o600
	case who == owned:
		return m.os.UID, m.os.GID, 0o600
	case who == readable:
		return 0, m.os.GID, 0o640
	}
	return 0, 0, 0o600
}

// keep writes a file in RunDir durably.
func (m *Manager) keep(path string, content []byte, who reader) error {
	uid, gid, mode := m.modeFor(who)
	return account.Own(func() error {
		return write(path, content, mode, func(f *os.File) error { return f.Chown(int(uid), int(gid)) })
	})
}

// keepIfChanged is keep for content that rarely differs.
func (m *Manager) keepIfChanged(path string, content []byte, who reader) (changed bool, err error) {
	uid, _, mode := m.modeFor(who)
	if st, err := os.Lstat(path); err == nil && st.Mode() == mode && account.Owner(st) == uid {
		old, err := m.os.ReadFile(path, mostConf)
		if err == nil && bytes.Equal(old, content) {
			return false, nil
		}
	}
	return true, m.keep(path, content, who)
}

// readOurs reads a file in RunDir.
func readOurs(path string) (b []byte, err error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) { // Own starts a thread, which is slow on a busy host
		return nil, err
	}
	err = account.Own(func() error {
		b, err = os.ReadFile(path)
		return err
	})
	return b, err
}

// removeOurs removes a file from RunDir; one that is not there is no error.
func removeOurs(path string) error {
	err := account.Own(func() error { return os.Remove(path) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// makeRunDirs creates what the managed files and the socket live in.
func (m *Manager) makeRunDirs() error {
	return errors.Join(
		m.makeOurs(m.cfg.RunDir), m.makeOurs(m.cfg.passDir()), m.makeOurs(m.cfg.tlsDir()),
		m.makeConfiguredDir(m.cfg.SocketDir, 0o755), m.makeConfiguredDir(filepath.Dir(m.cfg.LogFile), 0o755),
	)
}

// makeOurs creates a folder that all can look into and only this process can change.
func (m *Manager) makeOurs(path string) error {
	if st, err := os.Lstat(path); err == nil && st.IsDir() {
		return nil
	}
	err := account.Own(func() error {
		if err := account.Passage(filepath.Dir(path)); err != nil {
			return err
		}
		if err := os.Mkdir(path, 0o700); err != nil {
			return err
		}
		return errors.Join(takeDir(path), syncDir(filepath.Dir(path)))
	})
	if err != nil {
		return fmt.Errorf("create directory %s: %w", path, err)
	}
	return nil
}

// takeDir makes a folder ours, whatever account had it.
func takeDir(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	if err := os.Lchown(path, 0, 0); err != nil { // from here on no other account can put something in its place
		return err
	}
	d, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	return errors.Join(d.Chmod(0o755), d.Close())
}

// claim takes RunDir over from versions that gave it to PostgreSQL's account. What is believed is written anew, once: the files themselves
// could still be changed. It changes nothing else.
func (m *Manager) claim() error {
	return account.Own(m.claimRunDir)
}

func (m *Manager) claimRunDir() error {
	st, err := os.Lstat(m.cfg.RunDir)
	if errors.Is(err, fs.ErrNotExist) || os.Geteuid() != 0 || (err == nil && account.Owner(st) == 0) {
		return nil
	}
	if err == nil {
		err = takeDir(m.cfg.RunDir)
	}
	if err != nil {
		return fmt.Errorf("take over %s: %w", m.cfg.RunDir, err)
	}
	for _, dir := range []string{m.cfg.passDir(), m.cfg.tlsDir(), m.asideDir()} {
		if err := takeDir(dir); err == nil || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.Rename(dir, dir+".strange-"+stamp(time.Now())); err != nil { // a link, or a file
			return fmt.Errorf("take over %s: %w", dir, err)
		}
	}
	for file, who := range map[string]reader{m.localFile(): ours, adoptedFile(m.cfg): ours, m.cfg.managedFile(): readable, m.cfg.hbaFile(): readable} {
		b, err := m.os.ReadFile(file, mostConf)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err == nil {
			err = m.keep(file, b, who)
		}
		if err != nil {
			return fmt.Errorf("take over %s: %w", file, err)
		}
	}
	return nil
}
