package datadir_test

import (
	"errors"
	"os"
	"testing"

	"matriarch/test/harness/pgtest"
)

// TestBrokenParts: what the old directory had on a disk that is gone, or a link that somebody left there, does not keep the clone out.
func TestBrokenParts(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	finished(h)
	h.Must(errors.Join(os.RemoveAll(h.Path("ts")), os.Symlink("/proc/sys", h.Path("big/data/pg_tblspc/7"))))
	if done, err := h.Data.ResumeSwap(); !done || err != nil || h.Read(h.Host.DataDir, "new") != "new" {
		t.Fatalf("%v %v", done, err)
	}
}
