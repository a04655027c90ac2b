package host_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/osuser"
	"matriarch/test/harness/pgtest"
)

// TestMakeConfiguredDirRefusesUnreachableLink checks that MakeConfiguredDir refuses a symbolic link to a directory that
// PostgreSQL's account cannot reach, and does not change that directory.
func TestMakeConfiguredDirRefusesUnreachableLink(t *testing.T) {
	s := pgtest.NewNode(t)
	dir, err := os.MkdirTemp("/tmp", "links-") // Under root, no other account controls this path.
	s.Must(err)
	defer os.RemoveAll(dir)
	secret, link := filepath.Join(dir, "secret"), filepath.Join(dir, "log")
	key := filepath.Join(secret, "key")
	//nolint:gosec // all accounts may enter the directory
	s.Must(errors.Join(os.Chmod(dir, 0o755), os.MkdirAll(key, 0o700), os.Symlink(key, link), os.Chmod(secret, 0)))
	require.Error(t, s.Host.MakeConfiguredDir(link, 0o755), "MakeConfiguredDir accepted the link")
	s.Must(os.Chmod(secret, 0o700)) //nolint:gosec // to look into it
	st, err := os.Stat(key)
	s.Must(err)
	if st.Mode().Perm() != 0o700 || osuser.Owner(st) != uint32(os.Geteuid()) {
		t.Errorf("the link's target has changed: mode %v, uid %d", st.Mode(), osuser.Owner(st))
	}
}
