package datadir

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/internal/util/blockdev"
	"matriarch/internal/util/durable"
)

// Disks returns the free space and the health of the file systems that hold the data directory and pg_wal. It skips a
// missing directory, and may block if a disk hangs.
func (d *Dir) Disks() (out []fsm.Disk) {
	_ = d.Host.Account.Do(func() error { // The function never fails.
		var before unix.Fsid
		d.dataDisk.Store(uint64(blockdev.Find(d.Host.DataDir)))
		d.walDisk.Store(uint64(blockdev.Find(d.Host.WALPath())))
		defer d.checkedDisk.Store(0)
		for _, path := range []string{d.Host.DataDir, d.Host.WALPath()} {
			d.checkedDisk.Store(uint64(blockdev.Find(path)))
			var fs unix.Statfs_t
			err := unix.Statfs(path, &fs)
			switch {
			case errors.Is(err, os.ErrNotExist):
				continue
			case err != nil:
				out = append(out, fsm.Disk{Path: path, Inodes: -1, Errno: ErrnoName(err)})
				continue
			case len(out) > 0 && fs.Fsid == before:
				continue
			}
			before = fs.Fsid
			usage := fsm.Disk{
				Path: path, Free: int64(fs.Bavail) * fs.Frsize, Inodes: -1, ReadOnly: fs.Flags&unix.ST_RDONLY != 0,
			}
			if fs.Files > 0 {
				usage.Inodes = int64(fs.Ffree)
			}
			// A sync writes nothing new, but detects a file system that has stopped writing after an error.
			// Some file systems cannot sync a directory.
			if err := durable.SyncDir(path); err != nil && !errors.Is(err, unix.EINVAL) {
				usage.Errno = ErrnoName(err)
			}
			out = append(out, usage)
		}
		return nil
	})
	return out
}

// DataDisk returns the device on which the last call of Disks has found the data directory. It never blocks.
func (d *Dir) DataDisk() blockdev.Device { return blockdev.Device(d.dataDisk.Load()) }

// WALDisk is like DataDisk, for pg_wal.
func (d *Dir) WALDisk() blockdev.Device { return blockdev.Device(d.walDisk.Load()) }

// CheckedDisk returns the device that a running call of Disks is examining, or 0. It never blocks.
func (d *Dir) CheckedDisk() blockdev.Device { return blockdev.Device(d.checkedDisk.Load()) }

// ErrnoName returns the name of the errno that err wraps, such as "ENOSPC", or "" if there is none.
func ErrnoName(err error) string {
	if no, ok := errors.AsType[syscall.Errno](err); ok {
		return unix.ErrnoName(no)
	}
	return ""
}
