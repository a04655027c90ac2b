package datadir_test

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/blockdev"
	"matriarch/pgmanager/datadir"
	"matriarch/test/harness/pgtest"
)

func TestEveryFileSystemIsCheckedOnce(t *testing.T) {
	p := pgtest.Primary(t)
	other, err := os.MkdirTemp("/dev/shm", "tablespace")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(other) })
	if blockdev.Find(other) == blockdev.Find(p.Host.DataDir) {
		t.Skip("needs a second file system in /dev/shm")
	}
	long := time.Now().Add(-time.Hour)
	p.Must(os.Chown(other, int(p.Host.Account.UID), int(p.Host.Account.GID)))
	p.Must(os.Chtimes(other, long, long))
	for name, target := range map[string]string{"20001": other, "20002": other, "20003": p.Host.DataDir} {
		p.Must(os.Symlink(target, p.Host.DataPath("pg_tblspc", name)))
	}

	var paths []string
	for _, disk := range p.Data.CheckDisks(true) {
		require.Empty(t, disk.Errno)
		paths = append(paths, disk.Path)
	}
	require.Equal(t, []string{other, p.Host.DataDir}, paths)
	dir, err := os.Stat(other)
	require.NoError(t, err)
	require.True(t, dir.ModTime().After(long), "the check has not written to the tablespace's file system")
}

func TestNoDiskCountsAsCheckedWhileTheNextIsFound(t *testing.T) {
	p := pgtest.Primary(t)
	for _, name := range []string{"20001", "20002"} {
		p.Must(os.Symlink(p.MakeDir(name), p.Host.DataPath("pg_tblspc", name)))
	}
	var checked []blockdev.Device
	datadir.ExamineDisks(p.Data, false, func(string) blockdev.Device {
		checked = append(checked, p.Data.CheckedDisk())
		return blockdev.Device(len(checked))
	})
	require.Equal(t, make([]blockdev.Device, 4), checked)
}
