package host_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/local/statedir"
)

// TestInterruptedBootstrapCanBeRepeated leaves the files of a bootstrap that has ended before its last step.
func TestInterruptedBootstrapCanBeRepeated(t *testing.T) {
	cfg := newLocalNode(t)
	dir := statedir.Dir(cfg.StateDir)
	require.NoError(t, dir.DropIdentity())
	file := filepath.Join(t.TempDir(), "matriarch.yml")
	args := []string{
		"bootstrap", "--config", file, "--name", "n1", "--state-dir", cfg.StateDir, "--no-citus",
		"--listen", "127.0.77.1:7400", "--api", "127.0.77.1:8008", "--pg-listen", "127.0.77.1:5432",
	}
	code, out := runReal(t, args...)
	require.Zero(t, code, out)
	_, out = runReal(t, args...)
	require.Contains(t, out, "already node n1", "after a complete bootstrap")

	id, err := dir.Load()
	require.NoError(t, err)
	cfg.PostgreSQL.Superuser = "adopted" // An adoption decides some fixed keys only after the checks.
	id.Fixed = statedir.FixedKeysOf(cfg)
	require.NoError(t, errors.Join(dir.Save(id), os.Remove(file)))
	code, out = runReal(t, args...)
	require.Zero(t, code, out)
	_, err = statedir.LoadConfig(file)
	require.NoError(t, err)

	require.NoError(t, errors.Join(dir.DropBootstrap(), os.Remove(file)))
	_, out = runReal(t, args...)
	require.Contains(t, out, "already node n1", "after the node has run")
}
