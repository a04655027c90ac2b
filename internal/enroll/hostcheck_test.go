package enroll

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
)

func TestBootstrapOnMemberSuggestsNextStep(t *testing.T) {
	dir := statedir.Dir(t.TempDir())
	require.NoError(t, dir.Save(statedir.Identity{ClusterID: "c", NodeID: "n", Name: "db1", Incarnation: 1}))
	err := CheckNotMember(dir)
	for _, want := range []string{"already node db1 of cluster c", "matriarch status", "for a new cluster"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("CheckNotMember() = %v, want an error that contains %q", err, want)
		}
	}
}

func TestAdoptionOfPatroniServerPointsToTakeover(t *testing.T) {
	patroni := httptest.NewServer(nil)
	defer patroni.Close()
	cfg := config.Default()
	cfg.StateDir, cfg.PostgreSQL.DataDir, cfg.API.Listen = t.TempDir(), t.TempDir(), patroni.Listener.Addr().String()
	for _, file := range []string{"other.json", "patroni.dynamic.json"} {
		require.NoError(t, os.WriteFile(filepath.Join(cfg.PostgreSQL.DataDir, file), nil, 0o600))
		_, err := checkHost(t.Context(), cfg, true)
		require.Error(t, err, "with %s", file)
		require.NotEqual(t, file == "other.json", strings.Contains(err.Error(), "matriarch takeover"), "with %s", file)
	}
}
