package pgmanager_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

func TestStartCommandRefusals(t *testing.T) {
	n := pgtest.NewNode(t)
	_, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	s, err := n.Starter.Prepare(n.Ctx())
	n.Must(err)
	wantArgs := []string{"hba_file=" + n.Host.HBAFile(), "restart_after_crash=off", "cluster_name=" + n.Host.Name}
	for _, want := range wantArgs {
		if !slices.Contains(s.Argv, want) {
			t.Errorf("the command line is missing %q: %q", want, s.Argv)
		}
	}
	for _, a := range append(slices.Clone(s.Argv), s.Env...) {
		require.NotContains(t, a, n.Host.SuperuserPassword, a)
		require.False(t, strings.HasPrefix(a, "PG"), a)
		require.NotContains(t, a, "primary_conninfo", a)
	}
	if fi, err := os.Stat(n.Host.RunDir); err != nil || fi.Mode().Perm()&0o022 != 0 {
		t.Errorf("the run directory has mode %v: %v", fi.Mode(), err)
	}

	n.Must(os.Chmod(n.Host.DataDir, 0o755)) //nolint:gosec // the test needs this wrong mode
	_, err = n.Starter.Prepare(n.Ctx())
	pgtest.Contains(t, err, "0755", "chmod 0700")
	n.Must(os.Chmod(n.Host.DataDir, 0o700)) //nolint:gosec // it is a directory

	version := filepath.Join(n.Host.DataDir, "PG_VERSION")
	good, err := os.ReadFile(version)
	n.Must(err)
	n.Must(os.WriteFile(version, []byte("13\n"), 0o600))
	_, err = n.Starter.Prepare(n.Ctx())
	pgtest.Contains(t, err, "PostgreSQL 13", "--pg-bin")
	n.Must(os.WriteFile(version, good, 0o600))

	n.Must(os.Remove(filepath.Join(n.Host.DataDir, "standby.signal")))
	_, err = n.Starter.Prepare(n.Ctx())
	n.Must(err)
	if !pgtest.Exists(filepath.Join(n.Host.DataDir, "standby.signal")) {
		t.Fatal("standby.signal is missing, so the server would start writable")
	}
	if os.Geteuid() != 0 {
		t.Skip("the rest needs root")
	}
	n.Must(os.Chown(n.Host.DataDir, 4242, 4242))
	_, err = n.Starter.Prepare(n.Ctx())
	pgtest.Contains(t, err, "uid 4242", "chown -R")
}

// TestStartWithStaleLockFiles checks that the server starts although another program has reused the PID in its lock
// files.
func TestStartWithStaleLockFiles(t *testing.T) {
	full.Only(t)
	n := pgtest.Primary(t)
	n.Stop(syscall.SIGKILL)
	unrelated := exec.Command("sleep", "600")
	unrelated.Dir, unrelated.SysProcAttr = "/", &syscall.SysProcAttr{Credential: n.Host.Account.Credential()}
	n.Must(unrelated.Start())
	defer func() {
		_ = unrelated.Process.Kill()
		_ = unrelated.Wait()
	}()
	pidFile := filepath.Join(n.Host.DataDir, "postmaster.pid")
	socketLock := filepath.Join(n.Host.SocketDir, ".s.PGSQL."+strconv.Itoa(n.Host.Port)+".lock")
	for _, path := range []string{pidFile, socketLock} {
		b, err := os.ReadFile(path)
		n.Must(err)
		_, rest, _ := strings.Cut(string(b), "\n")
		n.Must(os.WriteFile(path, []byte(strconv.Itoa(unrelated.Process.Pid)+"\n"+rest), 0o600))
	}
	n.Start()
}
