package pgwal

import (
	"golang.org/x/sys/unix"
)

// maxPinnedFiles limits the file descriptors that PinRecycledSegments uses.
const maxPinnedFiles = 512

// PinRecycledSegments keeps the highest-numbered files of pg_wal open until release is called. A promotion unlinks the
// former timeline's recycled segments while clients wait. Unlinking an open file is fast, because the kernel frees its
// pages and blocks only at the last close. After an error, or if less than minFreeBytes are free, nothing is pinned.
func (d *Dir) PinRecycledSegments(minFreeBytes uint64) (release func()) {
	entries, _ := d.listFiles()
	var descriptors []int
	_ = d.Host.Account.Do(func() error {
		var disk unix.Statfs_t
		if err := unix.Statfs(d.Host.WALPath(), &disk); err != nil || disk.Bavail*uint64(disk.Bsize) < minFreeBytes {
			return err
		}
		for _, e := range entries[max(0, len(entries)-maxPinnedFiles):] {
			if fd, err := unix.Open(d.Host.WALPath(e.Name()), unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC,
				0); err == nil {
				descriptors = append(descriptors, fd)
			}
		}
		return nil
	})
	return func() {
		for _, fd := range descriptors {
			_ = unix.Close(fd)
		}
	}
}
