package host_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestSyncfsIsUsedOnlyWhereItFlushesEverything(t *testing.T) {
	mount := func(t *testing.T, dir, kind string) string {
		t.Helper()
		require.NoError(t, os.MkdirAll(dir, 0o700))
		if err := unix.Mount("none", dir, kind, 0, ""); err != nil {
			t.Skipf("could not mount a file system: %v", err)
		}
		t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
		return dir
	}
	for name, c := range map[string]struct {
		wal, tablespace string // the types of their file systems; the WAL is on a mount point if its type is empty
		usesSyncfs      bool
	}{
		"three file systems":            {"tmpfs", "tmpfs", true},
		"pg_wal is a mount point":       {"", "tmpfs", false},
		"WAL on an unknown type":        {"ramfs", "tmpfs", false},
		"tablespace on an unknown type": {"tmpfs", "ramfs", false},
	} {
		t.Run(name, func(t *testing.T) {
			h, dir := pgtest.NewFakeNode(t).Host, mount(t, t.TempDir(), "tmpfs")
			h.SetTools(host.Tools{Dir: dir}) // A call of initdb fails.
			wal, tablespaces := filepath.Join(dir, "pg_wal"), filepath.Join(dir, "pg_tblspc")
			if c.wal == "" {
				mount(t, wal, "tmpfs")
			} else {
				require.NoError(t, os.Symlink(mount(t, t.TempDir(), c.wal), wal))
			}
			require.NoError(t, errors.Join(os.Mkdir(tablespaces, 0o700),
				os.Symlink(mount(t, t.TempDir(), c.tablespace), filepath.Join(tablespaces, "16384"))))
			args, err := h.SyncMethodArgs(dir), h.SyncDataDir(t.Context(), dir)
			if c.usesSyncfs {
				require.Empty(t, args)
				require.NoError(t, err)
				return
			}
			require.Equal(t, []string{"-c", "recovery_init_sync_method=fsync"}, args)
			require.ErrorContains(t, err, "initdb")
		})
	}
}
