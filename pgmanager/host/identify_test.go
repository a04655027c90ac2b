package host

import (
	"encoding/binary"
	"hash/crc32"
	"io/fs"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTransientReadFailureIsNoDamage(t *testing.T) {
	control := make([]byte, 8192)
	binary.NativeEndian.PutUint64(control, 42)
	binary.NativeEndian.PutUint32(control[288:], crc32.Checksum(control[:288], crc32.MakeTable(crc32.Castagnoli)))
	reads := [][]byte{[]byte("17\n"), make([]byte, 8192), control} // The first read of pg_control is torn.
	got, err := identifyData("version", "control", func(string) (b []byte, _ error) {
		b, reads = reads[0], reads[1:]
		return b, nil
	})
	require.NoError(t, err, "torn read")
	require.Equal(t, "42", got.SystemID, "torn read: %+v", got)
	require.NoError(t, got.Damage, "torn read")
	for _, errno := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM} {
		got, err := identifyData("version", "control", func(path string) ([]byte, error) {
			return nil, &fs.PathError{Op: "open", Path: path, Err: errno}
		})
		require.ErrorIs(t, err, errno, errno)
		require.NoError(t, got.Damage, errno)
	}
}
