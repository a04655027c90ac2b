package datadir

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
)

// ErrMountPoint means that the data directory or its pg_wal is a mount point, which a rename cannot replace.
var ErrMountPoint = errors.New("a clone cannot replace a mount point")

// CheckNotMountPoint returns ErrMountPoint if a data directory or its pg_wal is a mount point, which a clone could not
// replace. osUser names PostgreSQL's OS account, or is empty for the default.
func CheckNotMountPoint(osUser, dataDir string) error {
	as, err := host.AccountFor(osUser, dataDir)
	if err != nil {
		return err
	}
	p, err := locate(as, dataDir)
	if errors.Is(err, unix.ENOTDIR) {
		return nil // The path leads through a file. Creating the directory reports that.
	}
	if err != nil {
		return err
	}
	return as.Do(func() error { return CheckNoMounts(p.Path) })
}

// CheckNoMounts returns an error if the data directory dir or its pg_wal is a mount point. A clone replaces both by
// renaming, which fails on a mount point.
func CheckNoMounts(dir string) error {
	if mounted, err := isMountPoint(dir); mounted || err != nil {
		return cmp.Or(err, message.Errorf("%w:"+
			"\nDETAIL: %s is a mount point;"+
			"\nHINT: stop PostgreSQL, move the data into a subdirectory such as %s, and set data_dir to that "+
			"subdirectory", ErrMountPoint, dir, filepath.Join(dir, "data")))
	}
	wal := filepath.Join(dir, host.WALDirName)
	if mounted, err := isMountPoint(wal); mounted || err != nil {
		return cmp.Or(err, message.Errorf("%w:"+
			"\nDETAIL: the WAL of a clone would not be on the disk mounted at %s;"+
			"\nHINT: stop PostgreSQL, mount the disk elsewhere, and make %s a symbolic link to a directory on that "+
			"disk", ErrMountPoint, wal, wal))
	}
	return nil
}

func isMountPoint(dir string) (bool, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, dir, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO, &st)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, &fs.PathError{Op: "statx", Path: dir, Err: err}
	}
	if st.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT != 0 { // from Linux 5.8 on
		return st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0, nil
	}
	var up unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, filepath.Dir(dir), 0, unix.STATX_INO, &up); err != nil {
		return false, &fs.PathError{Op: "statx", Path: filepath.Dir(dir), Err: err}
	}
	return up.Dev_major != st.Dev_major || up.Dev_minor != st.Dev_minor, nil
}

// CheckNotOnlyLostAndFound returns an error if the data directory holds only lost+found. Such a directory is the root
// of an empty file system, which initdb refuses too.
func CheckNotOnlyLostAndFound(osAccount osuser.Account, dataDir string) error {
	if entries, err := osAccount.ReadDir(dataDir); err == nil &&
		len(entries) == 1 && entries[0].Name() == "lost+found" {
		return message.Errorf("data directory %s contains only lost+found, so it is a mount point:"+
			"\nHINT: use a subdirectory, for example --data-dir %s", dataDir, filepath.Join(dataDir, "data"))
	}
	return nil
}
