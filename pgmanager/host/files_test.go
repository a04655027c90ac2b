package host_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"matriarch/internal/account"
	"matriarch/test/harness/pgtest"
)

// TestLinksAreLeftAlone: a folder for PostgreSQL that is a link to something out of its account's reach stays as it is, and so does that.
func TestLinksAreLeftAlone(t *testing.T) {
	s := pgtest.NewNode(t)
	dir, err := os.MkdirTemp("/tmp", "ours-") // as root: root's on the whole way
	s.Must(err)
	defer os.RemoveAll(dir)
	secret, link := filepath.Join(dir, "secret"), filepath.Join(dir, "log")
	key := filepath.Join(secret, "key")
	s.Must(errors.Join(os.Chmod(dir, 0o755), os.MkdirAll(key, 0o700), os.Symlink(key, link), os.Chmod(secret, 0))) //nolint:gosec // all may enter
	if err := s.Host.MakeConfiguredDir(link, 0o755); err == nil {
		t.Error("made")
	}
	s.Must(os.Chmod(secret, 0o700)) //nolint:gosec // to look into it
	st, err := os.Stat(key)
	s.Must(err)
	if st.Mode().Perm() != 0o700 || account.Owner(st) != uint32(os.Geteuid()) {
		t.Errorf("changed: %v, uid %d", st.Mode(), account.Owner(st))
	}
}
