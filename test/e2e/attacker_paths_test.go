package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness"
	"matriarch/test/harness/cluster"
)

// TestAttackerPaths checks that root neither reads nor creates a path that PostgreSQL's account or a parameter chose.
func TestAttackerPaths(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	k := newCanaries(t, c.Dir)
	a := newAttackTarget(t, c, k, "n1")
	if r := a.BootstrapOnly(); r.Code != 0 {
		t.Fatalf("bootstrap: exit %d\n%s%s", r.Code, r.Out, r.Err)
	}
	cfg, err := config.Load(a.Config())
	require.NoError(t, err)
	// The socket directory is inside a directory that root owns, as /run/postgresql is.
	run, logDirectory := a.Dir+".run", filepath.Join(a.Dir, "unit", "canary.service.d")
	cfg.PostgreSQL.SocketDir = filepath.Join(run, "pg")
	cfg.PostgreSQL.Parameters = map[string]string{"logging_collector": "on", "log_directory": logDirectory}
	k.must(cfg.Save(a.Config()))
	a.startLimited(t)
	c.WaitHealthy()
	mustNotExist := func(t *testing.T, path string) {
		t.Helper()
		_, err := os.Lstat(path)
		require.Error(t, err, path)
	}

	t.Run("log_directory", func(t *testing.T) { mustNotExist(t, filepath.Dir(logDirectory)) })

	t.Run("current_logfiles", func(t *testing.T) {
		for i, line := range []string{
			"stderr " + k.path(canaryPlain), "csvlog ../../../../of-root/" + canaryShared, "jsonlog link",
			"x/../../y " + k.path(canaryLog),
		} {
			asPostgres(t, `ln -sfn "$3" "$1/link"; echo "$2" >"$1/current_logfiles"`,
				a.DataDir(), line, k.path(canaryPlain))
			file := filepath.Join(t.TempDir(), fmt.Sprint(i, ".tar.gz"))
			mustRun(t, a.Node, "support-bundle", "--local", file)
			files, err := harness.Unpack(file)
			require.NoError(t, err, "the bundle has no server log")
			require.NotEmpty(t, files["nodes/n1/logs/postgresql.log"], "the bundle has no server log")
		}
		k.wantUntouched(t)
	})

	t.Run("configuration file", func(t *testing.T) {
		file := filepath.Join(a.own, "matriarch.yml")
		k.must(cfg.Save(file))
		if r := a.CLI("run", "--config", file); r.Code != 1 || !strings.Contains(r.Err, file+" can be modified by") {
			t.Errorf("run with a file in a directory of PostgreSQL's account: exit %d\n%s", r.Code, r.Err)
		}
	})

	t.Run("programs of the account", func(t *testing.T) {
		bin, ran := filepath.Join(a.own, "bin"), filepath.Join(a.own, "ran")
		asPostgres(t, `mkdir "$1"; printf '#!/bin/sh\nid -u >%s\n' "$2" >"$1/psql"; chmod 755 "$1/psql"`, bin, ran)
		changed := cfg
		changed.PostgreSQL.BinDir = bin
		k.must(changed.Save(a.Config()))
		defer func() { k.must(cfg.Save(a.Config())) }()
		a.CLI("psql", "--", "-c", "SELECT 1")
		mustNotExist(t, ran)
	})

	t.Run("a removed socket directory is created again", func(t *testing.T) {
		k.must(os.RemoveAll(run))
		c.Eventually("the socket directory exists", func() error {
			_, err := os.Stat(cfg.PostgreSQL.SocketDir)
			return err
		})
	})

	// A process can overwrite its own command line. The test does that for the postmaster, from outside.
	t.Run("command line of the postmaster", func(t *testing.T) {
		st, err := a.SentinelStatus()
		require.NoError(t, err)
		forged := filepath.Join(run, "xx")
		overwriteArgument(t, st.Postmaster, "directories="+cfg.PostgreSQL.SocketDir, "directories="+forged)
		a.Stop()
		a.startLimited(t)
		a.waitSettled(t)
		mustNotExist(t, forged)
	})
}

// overwriteArgument replaces text on the command line of a process by other text of the same length.
func overwriteArgument(t *testing.T, pid int, old, forged string) {
	t.Helper()
	proc := fmt.Sprint("/proc/", pid)
	_, stat, _ := strings.Cut(readTextFile(t, proc+"/stat"), ") ")
	const argStartField = 48 - 3 // see proc_pid_stat(5); the first two fields were cut off
	var start int64
	_, err := fmt.Sscan(strings.Fields(stat)[argStartField], &start)
	require.NoError(t, err)
	memory, err := os.OpenFile(proc+"/mem", os.O_WRONLY, 0)
	if err != nil {
		t.Skipf("the memory of the postmaster cannot be written: %v", err)
	}
	defer memory.Close()
	offset := strings.Index(readTextFile(t, proc+"/cmdline"), old)
	if offset < 0 {
		t.Fatalf("the command line has no %q", old)
	}
	if _, err := memory.WriteAt([]byte(forged), start+int64(offset)); err != nil {
		t.Skipf("the memory of the postmaster cannot be written: %v", err)
	}
}
