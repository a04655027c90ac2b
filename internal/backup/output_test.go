package backup

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// toolThatPrints returns a tool of the given kind whose every call prints the same output.
func toolThatPrints(t *testing.T, kind, output string) Tool {
	t.Helper()
	tool, err := New(kind, Server{Name: "group"}, fixedOutputRunner(output))
	require.NoError(t, err)
	return tool
}

const (
	scriptListing     = `{"label":%q,"start":"0/1","stop":"0/2","failed":%q}` + "\n"
	pgBackRestListing = `[{"repo":[{"key":1}],"db":[{"id":1,"repo-key":1}],"backup":[{"label":%q,` +
		`"database":{"id":1,"repo-key":1},"archive":{"start":"00000001"},"lsn":{"start":"0/1","stop":"0/2"}}]}]`
)

func TestHostileLabelsAreRefused(t *testing.T) {
	for label, valid := range map[string]bool{
		"20261221-015829F_20261222-015829I": true, "base_000000010000000000000002": true, "2026-12-21T01:58:29Z": true,
		"../../other/backups/1": false, "..": false, "--config=/tmp/x": false, "a; rm -rf ~": false, "$(id)": false,
		"a\nb": false, strings.Repeat("a", 129): false,
	} {
		for kind, output := range map[string]string{
			"/backup.sh": fmt.Sprintf(scriptListing, label, ""), fsm.PgBackRest: fmt.Sprintf(pgBackRestListing, label),
		} {
			got, err := toolThatPrints(t, kind, output).List(t.Context())
			if (err == nil) != valid || (len(got) == 1) != valid {
				t.Errorf("%s lists %q: %d backups, %v", kind, label, len(got), err)
			}
		}
	}
}

func TestListingIsBounded(t *testing.T) {
	long := fmt.Sprintf(scriptListing, "a", strings.Repeat("x\n", 1<<20))
	got, err := toolThatPrints(t, "/backup.sh", long).List(t.Context())
	require.NoError(t, err, "a long message was not truncated")
	require.LessOrEqual(t, len(got[0].Failed), 1000)
	require.NotContains(t, got[0].Failed, "\n")
	many := strings.Repeat(fmt.Sprintf(scriptListing, "a", ""), 20001)
	if got, err := toolThatPrints(t, "/backup.sh", many).List(t.Context()); err == nil {
		t.Errorf("%d backups are accepted", len(got))
	}
}

func TestOnlySegmentsAreListed(t *testing.T) {
	const name = "000000010000000000000002"
	tool := toolThatPrints(t, "/backup.sh", "../../pgdata/global/pg_control\n--help\n"+name+"\n"+name+"/..\n")
	got, err := tool.Segments(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{name}, got)
}

func TestHostileTablespacesAreRefused(t *testing.T) {
	for tablespace, valid := range map[string]bool{
		`"oid":16384,"destination":"/srv/a b"`: true, `"oid":-1.5,"destination":"/srv/a"`: false,
		`"oid":16384,"destination":"../a"`: false, `"oid":16384,"destination":"/srv/a\n16385=/srv/b"`: false,
		`"destination":"/srv/a"`: false,
	} {
		tool := toolThatPrints(t, fsm.PgBackRest, `[{"backup":[{"tablespace":[{`+tablespace+`}]}]}]`)
		if got, err := tool.Tablespaces(t.Context(), "a"); (err == nil) != valid {
			t.Errorf("%s: %q, %v", tablespace, got, err)
		}
	}
}

// TestDirectoryScriptRunsNoSQLFromRepository checks that directory.sh validates the start positions in the repository's
// backup.json files, because it puts them into a superuser's query.
func TestDirectoryScriptRunsNoSQLFromRepository(t *testing.T) {
	dir := t.TempDir()
	backups, ran := filepath.Join(dir, "group", "backups"), filepath.Join(dir, "ran")
	err := os.MkdirAll(filepath.Join(dir, "group", "wal"), 0o700)
	for _, label := range []string{"1", "2"} {
		const listing = `{"label":"2","start":"0/1","stop":"0/2","x":{"start":"}'); DROP TABLE t; --"}}` + "\n"
		err = errors.Join(err, os.MkdirAll(filepath.Join(backups, label), 0o700),
			os.WriteFile(filepath.Join(backups, label, "backup.json"), []byte(listing), 0o600))
	}
	err = errors.Join(err, os.WriteFile(filepath.Join(dir, "psql"), []byte("#!/bin/sh\ntouch "+ran+"\n"), 0o700))
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), "bash", "../../deploy/backup/directory.sh", "expire", "1")
	cmd.Env = []string{
		"PATH=" + dir + ":/usr/bin:/bin", "BACKUP_DIR=" + dir, "MATRIARCH_NAME=group",
		"MATRIARCH_SOCKET_DIR=/", "MATRIARCH_PORT=1", "MATRIARCH_USER=a",
	}
	out, _ := cmd.CombinedOutput()
	_, err = os.Stat(ran)
	require.Error(t, err, "psql was called, or the error is missing")
	require.Contains(t, string(out), "invalid start")
}
