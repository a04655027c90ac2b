package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/pgformat"
)

// PrepareSocketDir returns an error if the server could not create its socket in an additional socket directory. If the
// server is stopped, a stale lock file is released. Root does not trust the path, so all access uses PostgreSQL's OS
// account, and the directory is never created. The error omits the path, because viewers may not see it.
func (pm *Postmaster) PrepareSocketDir(dir string) (err error) {
	defer func() {
		if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
			err = pathErr.Err
		}
	}()
	h := pm.host
	if err := h.CheckWritable(dir); err != nil {
		return err
	}
	socket := filepath.Join(dir, fmt.Sprintf(".s.PGSQL.%d", h.Port))
	lock := socket + ".lock"
	err = h.Account.Do(func() error {
		for _, path := range []string{socket, lock} {
			if st, err := os.Lstat(path); err == nil && osuser.Owner(st) != h.Account.UID {
				return errors.New("another OS user owns the socket or its lock file")
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	content, _ := h.ReadSmallFile(lock) // A missing lock file is the usual case.
	pid, isRunning := pm.Running()
	if p, err := pgformat.ParsePidFile(content); err == nil && p.PID != pid && pm.servesDataDir(p.PID, p.DataDir) {
		return errors.New("another server with the same port has its socket there")
	}
	if isRunning {
		return nil
	}
	return pm.releaseStaleLock(lock, "")
}
