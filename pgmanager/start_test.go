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

	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/soak"
)

func TestStartCommandRefusals(t *testing.T) {
	n := pgtest.NewNode(t)
	_, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	s, err := n.Starter.Prepare(n.Ctx())
	n.Must(err)
	for _, want := range []string{"hba_file=" + n.Host.HBAFile(), "restart_after_crash=off", "cluster_name=" + n.Host.Name} {
		if !slices.Contains(s.Argv, want) {
			t.Errorf("command lacks %q: %q", want, s.Argv)
		}
	}
	for _, a := range append(slices.Clone(s.Argv), s.Env...) {
		if strings.Contains(a, n.Host.SuperuserPassword) || strings.HasPrefix(a, "PG") || strings.Contains(a, "primary_conninfo") {
			t.Errorf("command has %q", a)
		}
	}
	if fi, err := os.Stat(n.Host.RunDir); err != nil || fi.Mode().Perm()&0o022 != 0 {
		t.Errorf("run folder: %v %v", fi.Mode(), err)
	}

	n.Must(os.Chmod(n.Host.DataDir, 0o755)) //nolint:gosec // the mistake under test
	_, err = n.Starter.Prepare(n.Ctx())
	pgtest.Contains(t, err, "0755", "chmod 0700")
	n.Must(os.Chmod(n.Host.DataDir, 0o700)) //nolint:gosec // a folder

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
		t.Fatal("would start writable")
	}
	if os.Geteuid() != 0 {
		t.Skip("the rest needs root")
	}
	n.Must(os.Chown(n.Host.DataDir, 4242, 4242))
	_, err = n.Starter.Prepare(n.Ctx())
	pgtest.Contains(t, err, "uid 4242", "chown -R")
}

// TestStartAfterAPowerCut: other programs have the numbers in the lock files by now.
func TestStartAfterAPowerCut(t *testing.T) {
	soak.Only(t)
	n := pgtest.Primary(t)
	n.End(syscall.SIGKILL)
	stranger := exec.Command("sleep", "600")
	stranger.Dir, stranger.SysProcAttr = "/", &syscall.SysProcAttr{Credential: n.Host.Account.Credential()}
	n.Must(stranger.Start())
	defer func() {
		_ = stranger.Process.Kill()
		_ = stranger.Wait()
	}()
	for _, path := range []string{filepath.Join(n.Host.DataDir, "postmaster.pid"), filepath.Join(n.Host.SocketDir, ".s.PGSQL."+strconv.Itoa(n.Host.Port)+".lock")} {
		b, err := os.ReadFile(path)
		n.Must(err)
		_, rest, _ := strings.Cut(string(b), "\n")
		n.Must(os.WriteFile(path, []byte(strconv.Itoa(stranger.Process.Pid)+"\n"+rest), 0o600))
	}
	n.Start()
}
