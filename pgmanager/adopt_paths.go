package pgmanager

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"matriarch/internal/account"
)

// An adoption copies paths from the server's configuration, which its superuser controls, into the node's file, which
// root trusts. The functions in this file let a path through only if it gives PostgreSQL's account no new rights.

// adoptSocketDir returns the value of postgresql.socket_dir for a server with its socket in dir. Root recreates that
// directory after a reboot and gives it to PostgreSQL's account, so the account must be able to write there already.
// Symbolic links that an account other than root can change are resolved.
func (m *Manager) adoptSocketDir(dir string) (string, error) {
	if !filepath.IsAbs(dir) {
		return "", fmt.Errorf("%q is not an absolute path", dir)
	}
	dir = filepath.Clean(dir)
	_, sure, err := account.Behind(dir)
	if err == nil && !sure {
		err = m.os.Do(func() (err error) {
			dir, err = filepath.EvalSymlinks(dir)
			return err
		})
	}
	if err != nil {
		return "", err
	}
	if err := m.checkWritable(dir); err != nil {
		return "", err
	}
	return dir, nil
}

// checkWritable returns an error unless PostgreSQL's account can create a file in dir.
func (m *Manager) checkWritable(dir string) error {
	return m.os.Do(func() error {
		f, err := os.CreateTemp(dir, ".matriarch-")
		if err != nil {
			return err
		}
		return errors.Join(f.Close(), os.Remove(f.Name()))
	})
}

// checkAdoptedFile returns an error unless the node's file may name a certificate or key of the adopted server. The
// agent reads such a file as the account that controls its path, and hands the content to PostgreSQL. Below the
// directory of a third account, PostgreSQL's account might later point a link at a private file of that account.
func (m *Manager) checkAdoptedFile(path string) error {
	if _, err := m.os.ReadFile(path, mostConf); err != nil {
		return fmt.Errorf("%s cannot read it: %w", m.os.Name, err)
	}
	uid, err := account.Decides(path)
	if err == nil && uid != 0 && uid != m.os.UID && os.Geteuid() == 0 {
		err = fmt.Errorf("accounts other than root and %s can replace %s: "+
			"to use the files anyway, name them under certificates in the configuration", m.os.Name, path)
	}
	return err
}
