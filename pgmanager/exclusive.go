package pgmanager

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"

	"matriarch/pgmanager/pgconf"
)

// cancelExclusiveBackup does after a crash what PostgreSQL 14 does when it stops during an exclusive backup: it renames backup_label. With that
// file the server would wait for ever for the end of the backup.
//
// A restored backup needs its label, so the label stays unless a server died here and the file is as
// that server wrote it (tools that restore files set their times).
func (m *Manager) cancelExclusiveBackup() error {
	in := func(name string) string { return filepath.Join(m.cfg.DataDir, name) }
	if method, _ := m.backupLabel(m.cfg.DataDir, "BACKUP METHOD"); method != "pg_start_backup" || !m.diedHere() {
		return nil
	}
	info, err := m.os.Stat(in("backup_label"))
	if err != nil {
		return fmt.Errorf("cancel an exclusive backup: %w", err)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Ctim != st.Mtim {
		return nil
	}
	for _, name := range []string{"tablespace_map", "backup_label"} {
		if err := m.os.Do(func() error { return rename(in(name), in(name+".old")) }); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cancel an exclusive backup: %w", err)
		}
	}
	m.log.Warn("the server crashed during an exclusive backup: backup_label is renamed to backup_label.old; that backup is invalid, make another")
	return nil
}

// diedHere reports whether postmaster.pid is that of a server which ran on these very files. Those of a copy are younger than the server's start.
func (m *Manager) diedHere() bool {
	b, _ := m.os.ReadFile(filepath.Join(m.cfg.DataDir, "postmaster.pid"), mostSmall)
	pid, perr := pgconf.ParsePidFile(b)
	info, err := m.os.Stat(filepath.Join(m.cfg.DataDir, "PG_VERSION"))
	return perr == nil && err == nil && info.Sys().(*syscall.Stat_t).Ctim.Sec <= pid.Started.Unix()
}
