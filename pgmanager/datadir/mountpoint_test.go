package datadir_test

import (
	"errors"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"matriarch/pgmanager/datadir"
	"matriarch/test/harness/pgtest"
)

func TestMountPoint(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	if err := datadir.CheckNoMounts(h.Base); err != nil {
		t.Error(err)
	}
	h.Host.DataDir = "/proc"
	l, err := h.Data.PlanLayout(datadir.Footprint{})
	h.Must(err)
	_, err = h.Data.CheckFits(l)
	if !errors.Is(err, datadir.ErrMountPoint) || !strings.Contains(err.Error(), "/proc/data") {
		t.Errorf("%v", err)
	}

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
	if _, err := h.Data.CheckFits(l); !errors.Is(err, datadir.ErrMountPoint) || !strings.Contains(err.Error(), walDir) {
		t.Errorf("%v", err)
	}
}
