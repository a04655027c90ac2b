package host

import (
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestEnvironment checks that PostgreSQL's programs get the agent's environment, which an archive_command needs,
// without the variables that would change their behaviour.
func TestEnvironment(t *testing.T) {
	for name, kept := range map[string]bool{
		"PGBACKREST_CONFIG":       true,
		"PGBACKREST_REPO1_S3_KEY": true,
		"PG_OOM_ADJUST_FILE":      true,
		"AWS_REGION":              true,
		"WALG_S3_PREFIX":          true,
		"PGHOST":                  false,
		"PGDATA":                  false,
		"PGOPTIONS":               false,
		"PGCONNECT_TIMEOUT":       false,
		"MATRIARCH_TOKEN":         false,
		"LC_MESSAGES":             false,
		"ROOTSECRET":              false,
		"SSH_AUTH_SOCK":           false,
		"VAULT_ADDR":              true,
		"VAULT_TOKEN":             false,
		"BORG_REPO":               true,
		"NOTIFY_SOCKET":           false,
	} {
		t.Setenv(passEnvironmentVariable, "VAULT_ADDR, BORG_*")
		t.Setenv(name, "x")
		if slices.Contains((&Host{}).ToolEnvironment(), name+"=x") {
			t.Errorf("psql gets %s", name)
		}
		if got := slices.Contains(ServerVariables(), name+"=x"); got != kept {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestTitleHasKind(t *testing.T) {
	for _, tc := range []struct {
		title string
		want  bool
	}{
		{"postgres: n1: walreceiver streaming 0/3000060", true},
		{"postgres: n1: walreceiver", true},
		{"postgres: walreceiver ", true},
		{"postgres: a: b: walreceiver streaming 0/1", true},
		{"postgres: n1: walsender repl 127.0.0.1(1) streaming 0/1", false},
		{"postgres: n1: startup waiting for 000000010000000000000003", false},
		{"/usr/lib/postgresql/15/bin/postgres -D /x walreceiver", false},
		{"vim walreceiver", false},
		{"postgres: n1: walreceivers db", false},
	} {
		if got := TitleHasKind(tc.title, "walreceiver"); got != tc.want {
			t.Errorf("%q: %v", tc.title, got)
		}
	}
}

// TestRootRefusesForeignRunDir checks that root refuses a run directory that another account owns, because root would
// trust the local state and the settings in it.
func TestRootRefusesForeignRunDir(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	cfg := Config{User: "nobody", RunDir: t.TempDir()}
	require.NoError(t, os.Chown(cfg.RunDir, 4711, 4711))
	_, err := New(cfg, nil)
	require.ErrorContains(t, err, "is owned by uid 4711")
}

func TestHostWithoutProgramsHasTheSessionSettingsOfItsData(t *testing.T) {
	owner, err := user.Current()
	require.NoError(t, err)
	cfg := Config{User: owner.Username, BinDir: "/missing", DataDir: t.TempDir(), RunDir: t.TempDir()}
	if os.Geteuid() == 0 {
		cfg.User = "nobody"
		require.NoError(t, os.Chmod(filepath.Dir(cfg.DataDir), 0o755))
	}
	_, err = NewWithoutPrograms(cfg, nil)
	require.ErrorContains(t, err, "PG_VERSION")
	require.NoError(t, os.WriteFile(filepath.Join(cfg.DataDir, "PG_VERSION"), []byte("17\n"), 0o644))
	_, err = New(cfg, nil)
	require.ErrorIs(t, err, ErrNoPostgres)
	h, err := NewWithoutPrograms(cfg, nil)
	require.NoError(t, err)
	require.Contains(t, h.SessionSettings("test"), "transaction_timeout")
}
