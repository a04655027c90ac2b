package pgwal

import (
	"golang.org/x/sys/unix"
)

// maxPinnedFiles limits the file descriptors that PinNewestFiles uses.
const maxPinnedFiles = 512

// PinNewestFiles keeps the last files of pg_wal open until release is called. A promotion unlinks the former timeline's
// recycled segments while clients wait. Unlinking an open file is fast, because the kernel frees its pages and blocks
// only at the last close. Only speed depends on this, so errors are ignored.
func (d *Dir) PinNewestFiles() (release func()) {
	entries, _ := d.listFiles()
	var descriptors []int
	_ = d.Host.Account.Do(func() error {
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
