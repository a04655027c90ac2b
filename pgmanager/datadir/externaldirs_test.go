package datadir_test

import (
	"errors"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgtest"
)

// TestSwapToleratesBrokenExternalDirs checks that a clone replaces the old data directory even if that directory has a
// tablespace on a missing disk, or a symbolic link to an unrelated directory.
func TestSwapToleratesBrokenExternalDirs(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	buildFinishedClone(h)
	h.Must(errors.Join(os.RemoveAll(h.Path("ts")), os.Symlink("/proc/sys", h.Path("big/data/pg_tblspc/7"))))
	done, err := h.Data.ResumeSwap()
	require.True(t, done)
	require.NoError(t, err)
	require.Equal(t, "new", h.Read(h.Host.DataDir, "new"))
}
