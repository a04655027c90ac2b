package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"matriarch/pgmanager/pgformat"
)

// syncfsTypes lists the file systems on which syncfs is known to be as good as an fsync of each file. FUSE and SMB, for
// example, do not pass the call on to their servers.
var syncfsTypes = []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC}

// SyncDataDir makes all files of the data directory dir durable, including its WAL and its tablespaces. If possible, it
// flushes each file system instead of each file.
func (h *Host) SyncDataDir(ctx context.Context, dir string) error {
	roots, ok := h.listSyncfsRoots(dir)
	if !ok {
		_, err := h.RunTool(ctx, "initdb", "--sync-only", "-D", dir)
		return err
	}
	synced := make(chan error, 1)
	go func() { // The system call cannot be interrupted, and an election may be waiting for the caller.
		synced <- h.Account.Do(func() (err error) {
			for _, root := range roots {
				err = errors.Join(err, syncFileSystem(root))
			}
			return err
		})
	}()
	select {
	case err := <-synced:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// SyncMethodArgs returns the options of postgres that keep it from using syncfs after a crash, or nil if syncfs is safe
// for the data directory dir.
func (h *Host) SyncMethodArgs(dir string) []string {
	if _, ok := h.listSyncfsRoots(dir); ok {
		return nil
	}
	return []string{"-c", pgformat.SyncMethodSetting + "=fsync"}
}

// listSyncfsRoots returns dir, its pg_wal and its tablespaces. ok is false unless a syncfs of each certainly flushes
// all files. PostgreSQL's own calls miss a pg_wal that is a mount point, so a mount point in dir makes ok false.
func (h *Host) listSyncfsRoots(dir string) (roots []string, ok bool) {
	entries, err := h.Account.ReadDir(dir)
	tablespaces, tablespacesErr := h.Account.ReadDir(filepath.Join(dir, "pg_tblspc"))
	if err != nil || tablespacesErr != nil {
		return nil, false
	}
	roots = []string{dir, filepath.Join(dir, WALDirName)}
	for _, t := range tablespaces {
		roots = append(roots, filepath.Join(dir, "pg_tblspc", t.Name()))
	}
	mayBeMountPoint := func(e fs.DirEntry) bool {
		if !e.IsDir() {
			return false
		}
		var st unix.Statx_t
		err := unix.Statx(unix.AT_FDCWD, filepath.Join(dir, e.Name()), 0, unix.STATX_INO, &st)
		// Linux has this attribute from 5.8 on. Earlier versions also hide write errors from syncfs.
		return err != nil || st.Attributes_mask&^st.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0
	}
	needsFsync := func(root string) bool {
		var st unix.Statfs_t
		return unix.Statfs(root+"/", &st) != nil || !slices.Contains(syncfsTypes, uint32(st.Type))
	}
	err = h.Account.Do(func() error {
		ok = !slices.ContainsFunc(entries, mayBeMountPoint) && !slices.ContainsFunc(roots, needsFsync)
		return nil
	})
	return roots, ok && err == nil
}

func syncFileSystem(dir string) error {
	f, err := os.Open(dir + "/") // The slash keeps the call from blocking on a FIFO.
	if err == nil {
		err = errors.Join(unix.Syncfs(int(f.Fd())), f.Close())
	}
	if err != nil {
		return fmt.Errorf("could not sync the file system of %s: %w", dir, err)
	}
	return nil
}
