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
	defer p.WAL.PinRecycledSegments(1 << 62)() // This call must pin nothing, because no disk has so much room.
	release := p.WAL.PinRecycledSegments(0)
	p.Must(os.Remove(path))
	if !isPinned() {
		t.Error("the removed file is not open")
	}
	release()
	if isPinned() {
		t.Error("the released file is still open")
	}
}
