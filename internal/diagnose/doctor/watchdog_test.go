package doctor

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestCheckWatchdogAccess(t *testing.T) {
	device := filepath.Join(t.TempDir(), "null")
	if err := unix.Mknod(device, unix.S_IFCHR, int(unix.Mkdev(1, 3))); err != nil {
		t.Skip("requires root:", err)
	}
	for _, tc := range []struct {
		uid, gid int
		mode     os.FileMode
		isUsable bool
	}{{0, 0, 0o600, true}, {7, 0, 0o600, false}, {7, 7, 0o660, false}, {7, 0, 0o620, true}, {7, 7, 0o666, true}} {
		require.NoError(t, errors.Join(os.Chown(device, tc.uid, tc.gid), os.Chmod(device, tc.mode)))
		if err := CheckWatchdogAccess(device); (err == nil) != tc.isUsable {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}
