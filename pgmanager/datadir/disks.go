package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/internal/util/blockdev"
	"matriarch/internal/util/durable"
)

// Disks returns the free space and the health of each file system that holds a tablespace, the data directory or
// pg_wal. That of pg_wal is the last. Disks skips a missing directory, and may block if a disk hangs.
func (d *Dir) Disks() []fsm.Disk { return d.examineDisks(false, blockdev.Find) }

// examineDisks implements Disks. If writes is set, it also writes to each file system but that of pg_wal.
func (d *Dir) examineDisks(writes bool, findDevice func(path string) blockdev.Device) (out []fsm.Disk) {
	_ = d.Host.Account.Do(func() error { // The function never fails.
		data, wal := findDevice(d.Host.DataDir), findDevice(d.Host.WALPath())
		d.dataDisk.Store(uint64(data))
		d.walDisk.Store(uint64(wal))
		examine := func(path string, device blockdev.Device) {
			d.checkedDisk.Store(uint64(device))
			defer d.checkedDisk.Store(0) // The writes to this disk must not excuse a hang in finding the next one.
			if disk, exists := examineDisk(path, writes && device != wal); exists {
				disk.IsForTablespaces = device != data && device != wal
				out = append(out, disk)
			}
		}
		seen := map[blockdev.Device]bool{data: true, wal: true}
		tablespaces, _ := os.ReadDir(d.Host.DataPath("pg_tblspc")) // The check of the data directory finds the cause.
		for _, link := range tablespaces {
			path := d.Host.DataPath("pg_tblspc", link.Name())
			if location, err := os.Readlink(path); err == nil && filepath.IsAbs(location) {
				path = location // The operator knows the tablespace by this path.
			}
			if device := findDevice(path); !seen[device] {
				seen[device] = true
				examine(path, device)
			}
		}
		examine(d.Host.DataDir, data)
		if wal != data {
			examine(d.Host.WALPath(), wal)
		}
		return nil
	})
	return out
}

// examineDisk checks the file system of a directory. If writes is set, it changes the directory's modification time,
// which waits for a frozen file system, and leaves no file behind.
func examineDisk(dir string, writes bool) (_ fsm.Disk, exists bool) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return fsm.Disk{Path: dir, Inodes: -1, Errno: ErrnoName(err)}, !errors.Is(err, os.ErrNotExist)
	}
	disk := fsm.Disk{Path: dir, Free: int64(fs.Bavail) * fs.Frsize, Inodes: -1, ReadOnly: fs.Flags&unix.ST_RDONLY != 0}
	if fs.Files > 0 {
		disk.Inodes = int64(fs.Ffree)
	}
	if writes {
		_ = os.Chtimes(dir, time.Time{}, time.Now()) // The sync reports a fault of the disk.
	}
	// A sync also detects a file system that has stopped writing after an error. Some cannot sync a directory.
	if err := durable.SyncDir(dir); err != nil && !errors.Is(err, unix.EINVAL) {
		disk.Errno = ErrnoName(err)
	}
	return disk, true
}

// testFile is the file in pg_wal that CheckDisks overwrites. Its dot hides it from pg_ls_waldir.
const testFile = ".matriarch-disk-check"

// CheckDisks is like Disks. If writes is set, it also writes to each file system. To that of pg_wal it flushes one
// block, as a commit would.
func (d *Dir) CheckDisks(writes bool) []fsm.Disk {
	disks := d.examineDisks(writes, blockdev.Find)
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
