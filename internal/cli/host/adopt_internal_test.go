package host

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
)

func TestListPossibleSecrets(t *testing.T) {
	p := fsm.Parameters{Values: map[string]string{
		"archive_command": "AWS_SECRET_ACCESS_KEY=abc wal-g wal-push %p", "app.jwt_secret": "abc",
		"password_encryption": "md5", "restore_command": "cp /archive/%f %p",
	}}
	for line, more := range map[string][]string{
		"host all all all password":                   nil,
		"host all all all ldap ldapbindpasswd=abc":    {"pg_hba.conf"},
		`host all all all radius radiussecrets="abc"`: {"pg_hba.conf"},
	} {
		p.HBA = []string{line}
		want := append([]string{"app.jwt_secret", "archive_command"}, more...)
		if got := listPossibleSecrets(p); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", line, got, want)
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
