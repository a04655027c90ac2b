package blockdev

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSumWrites(t *testing.T) {
	for stat, want := range map[string]uint64{
		"":                                     0,
		"  9 9 9 9  100 9 9 9  9 9 9\n":        100,
		"9 9 9 9 100 9 9 9 9 9 9 9 9 9 9 20 9": 120,
	} {
		require.Equal(t, want, sumWrites(stat), "%q", stat)
	}
}

func TestFileSystemWithoutDeviceHasNoWrites(t *testing.T) {
	require.Zero(t, Find("/proc").CountWrites())
	require.Zero(t, Find("/no/such/path").CountWrites())
}
