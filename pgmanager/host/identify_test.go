package host

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"syscall"
	"testing"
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
	if err != nil || got.SystemID != "42" || got.Damage != nil {
		t.Errorf("torn read: %+v, %v", got, err)
	}
	for _, errno := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM} {
		got, err := identifyData("version", "control", func(path string) ([]byte, error) {
			return nil, &fs.PathError{Op: "open", Path: path, Err: errno}
		})
		if !errors.Is(err, errno) || got.Damage != nil {
			t.Errorf("%v: %+v, %v", errno, got, err)
		}
	}
}
