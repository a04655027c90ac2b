package pgwal_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"matriarch/test/harness/pgtest"
)

func TestPinnedFileIsFreedOnlyAtItsRelease(t *testing.T) {
	p := pgtest.Primary(t)
	path := p.Host.WALPath("0000000100000099000000FF")
	isPinned := func() bool {
		descriptors, _ := filepath.Glob("/proc/self/fd/*")
		return slices.ContainsFunc(descriptors, func(fd string) bool {
			target, _ := os.Readlink(fd)
			return target == path+" (deleted)"
		})
	}
	p.Must(os.WriteFile(path, nil, 0o600))
	release := p.WAL.PinNewestFiles()
	if p.Must(os.Remove(path)); !isPinned() {
		t.Error("the removed file is not open")
	}
	if release(); isPinned() {
		t.Error("the released file is still open")
	}
}
