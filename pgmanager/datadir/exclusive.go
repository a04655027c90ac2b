package datadir

import (
	"syscall"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// CancelExclusiveBackup renames the backup_label file that remains if a server crashes during an exclusive backup
// (PostgreSQL 14 only). With that file in place, recovery would wait forever for the end of the backup.
//
// A restored backup also has a backup_label, and needs it. The file is therefore renamed only if a server crashed in
// this very directory and the file's ctime equals its mtime. The two times differ in a restored file, because restore
// tools set the mtime.
func (d *Dir) CancelExclusiveBackup() (err error) {
	defer errutil.WrapResult(&err, "could not cancel the exclusive backup")
	if method, _ := d.Host.ReadBackupLabel(d.Host.DataDir, "BACKUP METHOD"); method != "pg_start_backup" ||
		!d.hasCrashedInPlace() {
		return nil
	}
	info, err := d.Host.Account.Stat(d.Host.DataPath("backup_label"))
	if err != nil {
		return err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Ctim != st.Mtim {
		return nil
	}
	for _, name := range []string{"tablespace_map", "backup_label"} {
		path := d.Host.DataPath(name)
		err := d.Host.Account.Do(func() error { return host.RenameDurably(path, path+".old") })
		if errutil.IgnoreNotExist(err) != nil {
			return err
		}
	}
	d.Host.Log.Warn("PostgreSQL crashed during an exclusive backup: renamed backup_label to backup_label.old; " +
		"that backup is invalid, so take a new one")
	return nil
}

// hasCrashedInPlace reports whether postmaster.pid was left by a server that ran in this very directory, rather than
// copied with it. In a copied directory, the ctime of PG_VERSION is later than the start time in postmaster.pid.
func (d *Dir) hasCrashedInPlace() bool {
	pid, perr := d.Host.Postmaster.ReadPidFile(d.Host.DataDir)
	info, err := d.Host.Account.Stat(d.Host.DataPath("PG_VERSION"))
	return perr == nil && err == nil && info.Sys().(*syscall.Stat_t).Ctim.Sec <= pid.Started.Unix()
}
