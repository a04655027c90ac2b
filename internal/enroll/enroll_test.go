package enroll

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
)

// TestSaveConfigCreatesDirectory covers a new host, which has no /etc/matriarch.
func TestSaveConfigCreatesDirectory(t *testing.T) {
	cfg := config.Default()
	cfg.Node.ID, cfg.Node.Name, cfg.Advertise = "c0cb7855-7407-426b-81e9-aef2d03105ab", "coord-1", "10.0.0.11:7400"
	path := filepath.Join(t.TempDir(), "etc", "matriarch", "matriarch.yml")
	require.NoError(t, SaveConfig(cfg, path))
	st, err := os.Stat(path)
	require.NoError(t, err)
	require.EqualValues(t, 0o600, st.Mode().Perm(), st)
}
