package takeover

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/pgformat"
)

func TestRestoreConfReplacesSettingsOfFormerRole(t *testing.T) {
	const saved = "include 'postgresql.base.conf'\ncluster_name = 'Ann''s'\nsynchronous_standby_names = 'db2'\n" +
		"primary_conninfo = 'host=old'\nprimary_slot_name = 'db1'\n"
	const kept = "include = 'postgresql.base.conf'\ncluster_name = 'Ann''s'\n"
	for want, changes := range map[string]map[string]*string{
		kept: nil, kept + "primary_conninfo = 'host=new'\n": {"primary_conninfo": new("host=new")},
		"include = 'postgresql.base.conf'\njit = 'off'\n": {"cluster_name": nil, "jit": new("off")},
	} {
		if _, got, _ := strings.Cut(string(restoreConf([]byte(saved), changes)), "\n"); got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
	}
}

func TestLastManagedFileArchivesOnlyOnPrimary(t *testing.T) {
	for _, c := range []struct {
		command, file string
		exitCode      int
	}{{"", "PG_VERSION", 0}, {"true; exit '3'", "PG_VERSION", 3}, {"true; exit '3'", "standby.signal", 0}} {
		command := archiveOnlyOnPrimary(c.command)
		shell := exec.CommandContext(t.Context(), "sh", "-c", command)
		shell.Dir = t.TempDir()
		require.NoError(t, os.WriteFile(shell.Dir+"/"+c.file, nil, 0o600))
		err := shell.Run()
		if command == "" || shell.ProcessState.ExitCode() != c.exitCode {
			t.Errorf("%+v: %q ended with %v", c, command, err)
		}
	}
}

func TestListRemovedSettings(t *testing.T) {
	const saved = "citus.node_conninfo = 'sslmode=verify-full'\nwork_mem = '8MB'\nsynchronous_standby_names = 'db2'\n" +
		"shared_preload_libraries = 'citus'\nssl = 'on'\nmax_standby_archive_delay = '1h'\n"
	changes := map[string]*string{"shared_preload_libraries": nil}
	got := listRemovedSettings([]byte(saved), []byte("ssl = 'off'\n"), changes)
	want := []pgformat.Setting{
		{Name: "citus.node_conninfo", Value: "sslmode=verify-full"}, {Name: "max_standby_archive_delay", Value: "1h"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}
