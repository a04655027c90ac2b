package enroll

import (
	"errors"
	"os"
	"os/user"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/datadir"
)

func TestMountPointAsDataDirectory(t *testing.T) {
	dir := t.TempDir()
	me, err := user.Current()
	require.NoError(t, err)
	if me.Uid == "0" {
		me.Username = "nobody"
	}
	require.NoError(t, errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755),
		os.Mkdir(filepath.Join(dir, "lost+found"), 0o700)))
	_, join := datadir.DataSystemID(me.Username, dir)
	for _, err := range []error{join, checkDataForBootstrap(me.Username, dir, false)} {
		require.ErrorContains(t, err, "is a mount point")
		require.ErrorContains(t, err, "--data-dir "+dir+"/data")
	}
}
