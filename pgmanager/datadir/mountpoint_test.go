package datadir_test

import (
	"errors"
	"os"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/pgmanager/datadir"
	"matriarch/test/harness/pgtest"
)

func TestMountPoint(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	require.NoError(t, datadir.CheckNoMounts(h.Base))
	h.Host.DataDir = "/proc"
	l, err := h.Data.PlanLayout(datadir.Footprint{})
	h.Must(err)
	_, err = h.Data.CheckFits(l)
	require.ErrorIs(t, err, datadir.ErrMountPoint)
	require.ErrorContains(t, err, "/proc/data")

	// pg_wal can be a mount point too. The thread that gets its own mount namespace exits with the test.
	h = pgtest.NewFakeNode(t)
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
	}
	walDir := h.Path("big/data/pg_wal")
	h.Must(errors.Join(os.Remove(walDir), os.Mkdir(walDir, 0o700)))
	h.Must(datadir.CheckNoMounts(h.Path("big/data")))
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		t.Skipf("no namespaces here: %v", err)
	}
	h.Must(errors.Join(
		unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
		unix.Mount("none", walDir, "tmpfs", 0, ""),
	))
	defer unix.Unmount(walDir, 0)
	l, err = h.Data.PlanLayout(datadir.Footprint{})
	h.Must(err)
	_, err = h.Data.CheckFits(l)
	require.ErrorIs(t, err, datadir.ErrMountPoint)
	require.ErrorContains(t, err, walDir)
}
