package process

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
)

func TestRootAccessExcludesUntrustedPaths(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root is confined")
	}
	dir := t.TempDir()
	home := filepath.Join(dir, "home")
	err := errors.Join(os.Mkdir(home, 0o755), os.Symlink("/", filepath.Join(home, "15")),
		os.Symlink("/etc/passwd", filepath.Join(home, "server.key")), os.Chown(home, 4711, 4711))
	require.NoError(t, err)
	cfg := config.Default()
	cfg.StateDir, cfg.Sentinel.Socket = filepath.Join(dir, "state"), "/run/sentinel.sock"
	cfg.PostgreSQL.SocketDir, cfg.PostgreSQL.LogFile = "/run/postgresql", "/var/log/postgresql/server.log"
	cfg.PostgreSQL.DataDir = filepath.Join(home, "15", "main")
	cfg.Certificates.KeyFile = filepath.Join(home, "server.key")
	cfg = cfg.Complete()
	etc := filepath.Join(dir, "etc")
	p := rootAccessibleDirs(cfg, filepath.Join(etc, "matriarch.yml"))
	rules := slices.Compact(slices.Concat(p.Own, p.Entries, p.Read))
	if want := []string{cfg.StateDir, cfg.RaftDir, etc}; !slices.Equal(rules, want) {
		t.Errorf("Landlock allows %v, want %v", rules, want)
	}
}

// TestReloadRefusesFileThatOthersCanChange checks that a reload is refused if an account other than root can change the
// configuration file. The agent would otherwise exit after the reload, and could not start again.
func TestReloadRefusesFileThatOthersCanChange(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root has rights to protect")
	}
	file := filepath.Join(t.TempDir(), "matriarch.yml")
	require.NoError(t, errors.Join(os.WriteFile(file, nil, 0o600), os.Chown(file, 4711, 0)))
	if err := CheckReloadable(t.Context(), config.Default(), file); err == nil ||
		!strings.Contains(err.Error(), "modified by uid 4711") {
		t.Errorf("got %v, want an error about the file's owner", err)
	}
}
