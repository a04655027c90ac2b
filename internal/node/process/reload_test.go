package process

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness/pgtest"
)

func TestCheckReloadable(t *testing.T) {
	binDir := pgtest.Tools(t).Dir
	file := filepath.Join(t.TempDir(), "m.yml")
	current := config.Default()
	current.Node.ID, current.Node.Name = "0aaaaaaa-0000-4000-8000-000000000001", "n1"
	current.StateDir, current.Advertise = pgtest.OpenDir(t), "10.0.0.1:7400"
	current.PostgreSQL.BinDir = binDir
	for name, tc := range map[string]struct {
		change func(*config.Config)
		want   string
	}{
		"another zone": {func(c *config.Config) { c.Node.Zone = "north" }, ""},
		"another data directory": {
			func(c *config.Config) { c.PostgreSQL.DataDir = "/old" },
			"postgresql.data_dir from " + current.StateDir + "/pgdata to /old",
		},
		"another port": {
			func(c *config.Config) { c.PostgreSQL.Listen = "10.0.0.1:1234" }, "postgresql.listen",
		},
	} {
		next := current
		tc.change(&next)
		require.NoError(t, next.Save(file))
		err := CheckReloadable(t.Context(), current, file)
		if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: %v, want %q", name, err, tc.want)
		}
	}
	require.NoError(t, os.WriteFile(file, []byte("nothing: known\n"), 0o600))
	require.Error(t, CheckReloadable(t.Context(), current, file), "an invalid file was accepted for a reload")
}
