package fence

import (
	"testing"

	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"
)

// readResidentFileKB returns the resident size of mapped files. Linux counts the files of a tmpfs as shared memory.
func readResidentFileKB(t *testing.T) uint64 {
	t.Helper()
	self, err := procfs.Self()
	require.NoError(t, err)
	status, err := self.NewStatus()
	require.NoError(t, err)
	return (status.RssFile + status.RssShmem) / 1024
}

func TestReleaseStartupPagesReducesResidentMemory(t *testing.T) {
	before := readResidentFileKB(t)
	n, err := ReleaseStartupPages()
	require.NoError(t, err)
	if after := readResidentFileKB(t); n == 0 || after >= before {
		t.Errorf("released mappings of %d bytes; %d kB were resident before, %d after", n, before, after)
	}
}
