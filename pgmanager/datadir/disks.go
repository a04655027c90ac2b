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

// testFile is the file in pg_wal that CheckDisks overwrites. Its dot hides it from pg_ls_waldir.
const testFile = ".matriarch-disk-check"

// CheckDisks is like Disks. If writes is set, it also flushes one block to the disk of pg_wal, as a commit would.
func (d *Dir) CheckDisks(writes bool) []fsm.Disk {
	disks := d.Disks()
	if !writes || len(disks) == 0 {
		return disks
	}
	d.checkedDisk.Store(d.walDisk.Load())
	defer d.checkedDisk.Store(0)
	d.isWritingTestFile.Store(true)
	defer d.isWritingTestFile.Store(false)
	err := d.Host.Account.Do(func() error {
		path := d.Host.WALPath(testFile)
		err := overwriteBlock(path)
		if err != nil && !errors.Is(err, unix.EIO) && os.Remove(path) == nil { // A copy may have another owner.
			err = overwriteBlock(path)
		}
		return err
	})
	if errors.Is(err, unix.EIO) || errors.Is(err, unix.EROFS) { // Disks has measured the free space.
		disks[len(disks)-1].Errno = ErrnoName(err)
	}
	return disks
}

func overwriteBlock(path string) error {
	const flags = unix.O_WRONLY | unix.O_CREAT | unix.O_DSYNC | unix.O_NOFOLLOW | unix.O_NONBLOCK | unix.O_CLOEXEC
	fd, err := unix.Open(path, flags, 0o640) // A backup may read the data directory through its group.
	if err != nil {
		return err
	}
	_, err = unix.Pwrite(fd, make([]byte, os.Getpagesize()), 0)
	return errors.Join(err, unix.Close(fd))
}

// DataDisk returns the device on which the last call of Disks has found the data directory. It never blocks.
func (d *Dir) DataDisk() blockdev.Device { return blockdev.Device(d.dataDisk.Load()) }

// WALDisk is like DataDisk, for pg_wal.
func (d *Dir) WALDisk() blockdev.Device { return blockdev.Device(d.walDisk.Load()) }

// CheckedDisk returns the device that a running call of Disks or CheckDisks is examining, or 0. It never blocks.
func (d *Dir) CheckedDisk() blockdev.Device { return blockdev.Device(d.checkedDisk.Load()) }

// IsWritingTestFile reports whether CheckDisks is waiting for its flush. It never blocks.
func (d *Dir) IsWritingTestFile() bool { return d.isWritingTestFile.Load() }

// ErrnoName returns the name of the errno that err wraps, such as "ENOSPC", or "" if there is none.
func ErrnoName(err error) string {
	if no, ok := errors.AsType[syscall.Errno](err); ok {
		return unix.ErrnoName(no)
	}
	return ""
}
