package pgmanager

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"matriarch/internal/account"
)

// AccountFor finds the account that PostgreSQL runs as: the configured one, ours, or for root the one that decides on the data directory, or
// postgres.
func AccountFor(name, dataDir string) (a account.Account, err error) {
	switch {
	case name != "":
		a, err = account.Named(name)
	case os.Geteuid() != 0:
		a, err = account.Current()
	default:
		if uid, ok := decides(dataDir); ok {
			a, err = account.Numbered(uid)
		} else {
			a, err = account.Named("postgres")
		}
	}
	if err != nil {
		return a, fmt.Errorf("find the OS user for PostgreSQL: %w; create it or name another in postgresql.user", err)
	}
	if a.UID == 0 {
		return a, errors.New("run PostgreSQL as root: it refuses; name an ordinary one in postgresql.user")
	}
	if me := os.Geteuid(); me != 0 && a.UID != uint32(me) {
		return a, fmt.Errorf("run PostgreSQL as %s: we are uid %d; start matriarch as root or as %s", a.Name, me, a.Name)
	}
	return a, nil
}

func decides(path string) (uid uint32, ok bool) {
	uid, err := account.Decides(path)
	return uid, err == nil && uid != 0 && uid != account.Others
}

// checkDataDir refuses a data directory that PostgreSQL would refuse to start from.
func (m *Manager) checkDataDir() error {
	st, err := m.os.Stat(m.cfg.DataDir)
	if err != nil {
		return fmt.Errorf("check the data directory: %w", err)
	}
	if uid := account.Owner(st); uid != m.os.UID {
		return fmt.Errorf("data directory %s belongs to uid %d, PostgreSQL runs as %s (uid %d): chown -R %s %s, or name its owner in postgresql.user",
			m.cfg.DataDir, uid, m.os.Name, m.os.UID, m.os.Name, m.cfg.DataDir)
	}
	if perm := st.Mode().Perm(); perm&^0o750 != 0 {
		return fmt.Errorf("data directory %s has mode %04o, PostgreSQL demands 0700 or 0750: chmod 0700 %s", m.cfg.DataDir, perm, m.cfg.DataDir)
	}
	if _, err := m.os.Stat(filepath.Join(m.cfg.DataDir, "PG_VERSION")); err != nil {
		return fmt.Errorf("data directory %s holds no PostgreSQL cluster: %w", m.cfg.DataDir, err)
	}
	if major := m.dataMajor(); major != m.tools.Version.Major() {
		return fmt.Errorf("data directory %s is of PostgreSQL %d, the programs in %s are %s: name the right directory with --pg-bin",
			m.cfg.DataDir, major, m.tools.Dir, m.tools.Version)
	}
	return nil
}
