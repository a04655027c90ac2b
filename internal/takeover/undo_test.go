package takeover

import (
	"os"
	"os/exec"
	"strings"
	"testing"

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
		setting := pgformat.ParseFile(buildPostUndoSettings(c.command))[0]
		shell := exec.CommandContext(t.Context(), "sh", "-c", setting.Value)
		shell.Dir = t.TempDir()
		if err := os.WriteFile(shell.Dir+"/"+c.file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		err := shell.Run()
		if setting.Name != "archive_command" || setting.Value == "" || shell.ProcessState.ExitCode() != c.exitCode {
			t.Errorf("%+v: %+v ended with %v", c, setting, err)
		}
	}
}
