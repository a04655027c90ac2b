package datadir_test

import (
	"errors"
	"os"
	"testing"

	"matriarch/test/harness/pgtest"
)

// TestSwapToleratesBrokenExternalDirs checks that a clone replaces the old data directory even if that directory has a
// tablespace on a missing disk, or a symbolic link to an unrelated directory.
func TestSwapToleratesBrokenExternalDirs(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	buildFinishedClone(h)
	h.Must(errors.Join(os.RemoveAll(h.Path("ts")), os.Symlink("/proc/sys", h.Path("big/data/pg_tblspc/7"))))
	if done, err := h.Data.ResumeSwap(); !done || err != nil || h.Read(h.Host.DataDir, "new") != "new" {
		t.Fatalf("ResumeSwap returned %v, %v; want the clone in place", done, err)
	}
}
