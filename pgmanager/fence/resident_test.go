package fence

import (
	"testing"

	"github.com/prometheus/procfs"
)

// readResidentFileKB returns the resident size of mapped files. Linux counts the files of a tmpfs as shared memory.
func readResidentFileKB(t *testing.T) uint64 {
	t.Helper()
	self, err := procfs.Self()
	if err != nil {
		t.Fatal(err)
	}
	status, err := self.NewStatus()
	if err != nil {
		t.Fatal(err)
	}
	return (status.RssFile + status.RssShmem) / 1024
}

func TestReleaseStartupPagesReducesResidentMemory(t *testing.T) {
	before := readResidentFileKB(t)
	n, err := ReleaseStartupPages()
	if err != nil {
		t.Fatal(err)
	}
	if after := readResidentFileKB(t); n == 0 || after >= before {
		t.Errorf("released mappings of %d bytes; %d kB were resident before, %d after", n, before, after)
	}
}
