package host_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestTerminateWALSendersUnblocksShutdown(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("ALTER SYSTEM SET wal_sender_timeout = 0") // The walsender then waits indefinitely.
	p.SQL("SELECT pg_reload_conf()")
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	rec := s.Eventually("streams", pgtest.IsStreaming).Receiver
	s.Must(syscall.Kill(rec.PID, syscall.SIGSTOP))
	defer syscall.Kill(rec.PID, syscall.SIGCONT)
	p.SQL("SELECT pg_logical_emit_message(false, 'fills the socket', repeat('x', 1000000)) FROM generate_series(1, 40)")
	for range 50 { // Each reload wakes the walsender, which then fills the rest of the socket buffer.
		p.SQL("SELECT pg_reload_conf(), pg_sleep(0.01)")
	}
	p.Close()
	require.NotEmpty(t, p.Host.ListBackends())
	p.Must(p.Cmd.Process.Signal(syscall.SIGINT))
	p.Must(poll.Until(p.Ctx(), poll.Interval, func() (bool, error) { // The walwriter exits before the last checkpoint.
		left, err := p.Host.Postmaster.FindChildren("walwriter")
		return len(left) == 0, err
	}))
	if _, ok := p.Host.Postmaster.Running(); !ok {
		t.Fatal("the shutdown did not wait for the frozen standby")
	}
	p.Must(poll.Until(p.Ctx(), poll.Interval, func() (bool, error) { return len(p.Host.ListBackends()) == 0, nil }))
	p.Must(p.Host.Postmaster.TerminateWALSendersByPID(p.Ctx(), []int{rec.PID})) // This is not a walsender.
	left, err := p.Host.Postmaster.FindChildren("walsender")
	require.NoError(t, err, "a walsender that was not listed has exited")
	require.NotEmpty(t, left)
	p.Must(p.Host.Postmaster.TerminateWALSenders(p.Ctx()))
	server := p.Cmd
	p.Stop(syscall.SIGINT)
	c, err := p.Host.ControlData(p.Ctx())
	p.Must(err)
	if !server.ProcessState.Success() || c.State != "shut down" {
		t.Fatalf("%s, state %q", server.ProcessState, c.State)
	}
}

// TestReleaseStaleLocks checks that ReleaseStaleLocks replaces the PID in a lock file if an unrelated process has that
// PID.
func TestReleaseStaleLocks(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	startProcessIn := func(dir string) int {
		cmd := exec.Command("sleep", "600")
		cmd.Dir = dir
		h.Must(cmd.Start())
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		return cmd.Process.Pid
	}
	other := h.Path("other")
	h.Must(os.Mkdir(other, 0o700))
	server, unrelated, otherServer := startProcessIn(h.Host.DataDir), startProcessIn("/"), startProcessIn(other)
	zombie := exec.Command("true")
	h.Must(zombie.Start())
	defer zombie.Wait()
	freed := strconv.Itoa(host.NoProcess)
	pid, lock := filepath.Join(h.Host.DataDir, "postmaster.pid"), filepath.Join(h.Host.SocketDir, ".s.PGSQL.5432.lock")
	h.Must(os.Mkdir(h.Host.SocketDir, 0o700))
	for _, c := range []struct {
		name, path    string
		pid           int
		dir           string
		wantUnchanged bool
	}{
		{"the server", pid, server, h.Host.DataDir, true},
		{"the server, by another path", pid, server, h.Path("big/data"), true},
		{"another program", pid, unrelated, h.Host.DataDir, false},
		{"the server that the directory was copied from", pid, otherServer, other, false},
		{"no such process", pid, host.NoProcess - 1, h.Host.DataDir, true},
		{"the socket of another running server", lock, otherServer, other, true},
		{"the socket of a server that is gone", lock, unrelated, other, false},
		{"the socket, after another server reused the PID", lock, otherServer, h.Host.DataDir, false},
	} {
		rest := c.dir + "\n1700000000\n5432\n/tmp\n\n  131085 7\n"
		h.Must(os.WriteFile(c.path, []byte(strconv.Itoa(c.pid)+"\n"+rest), 0o600))
		h.Must(h.Host.Postmaster.ReleaseStaleLocks())
		want := strconv.Itoa(c.pid)
		if !c.wantUnchanged {
			want = freed
		}
		if got := h.Read(c.path); got != want+"\n"+rest {
			t.Errorf("%s: %q", c.name, got)
		}
		h.Must(os.Remove(c.path))
	}
	// A power failure can leave such files.
	for _, text := range []string{"", "\x00\x00\x00", strconv.Itoa(zombie.Process.Pid) + "\n"} {
		h.Must(os.WriteFile(pid, []byte(text), 0o600))
		h.Must(h.Host.Postmaster.ReleaseStaleLocks())
		if got := h.Read(pid); got != freed+"\n" {
			t.Errorf("%q: %q", text, got)
		}
	}
}

// TestProcessThatCannotBeInspected checks that only PostgreSQL counts as the server if the process in postmaster.pid
// hides its working directory.
func TestProcessThatCannotBeInspected(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	sleep, err := exec.LookPath("sleep")
	h.Must(err)
	wantByPID := map[int]bool{}
	for _, name := range []string{"postgres", "matriarch"} {
		// An ordinary user cannot inspect a process whose program is unreadable.
		h.Must(exec.Command("install", "-m", "111", sleep, h.Path(name)).Run())
		cmd := exec.CommandContext(t.Context(), h.Path(name), "600")
		h.Must(cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		wantByPID[cmd.Process.Pid] = name == "postgres"
	}
	// Root cannot inspect a process that has more capabilities. The locked thread ends with the test.
	runtime.LockOSThread()
	var none [2]unix.CapUserData
	h.Must(unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]))
	for pid, want := range wantByPID {
		h.Must(os.WriteFile(h.Host.DataPath("postmaster.pid"), []byte(strconv.Itoa(pid)+"\n"), 0o600))
		if _, got := host.NewPostmaster(h.Host).Running(); got != want {
			t.Errorf("%s counts as the server: %t", host.ReadProcessTitle(pid), got)
		}
	}
}

// TestReadShutdownState checks that a cleanly stopped primary reports the position of its last record, and that a
// standby that has replayed that record has all commits. No other kind of stop counts as clean.
func TestReadShutdownState(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	p.SQL("CREATE TABLE public.t AS SELECT 1 AS a")
	p.SQL("SELECT pg_switch_wal()")
	p.Stop(syscall.SIGINT)
	tl, last, ok, err := p.Host.ReadShutdownState(p.Ctx())
	p.Must(err)
	require.True(t, ok)
	require.EqualValues(t, 2, tl)
	require.NotZero(t, last)
	o := s.Eventually("has replayed the last record", func(o pgmanager.Observation) bool {
		return o.Receiver == nil && o.Settled && o.ReplayLSN > last
	})
	if got := pgtest.Value[int](s, "SELECT a FROM public.t"); got != 1 || o.ReplayLSN > last+1024 {
		t.Errorf("the row is %d; the standby is at %s", got, o.ReplayLSN)
	}

	s.Stop(syscall.SIGINT)
	if tl, last, ok, err := s.Host.ReadShutdownState(s.Ctx()); err != nil || ok {
		t.Errorf("a standby reports a clean shutdown as a primary: %d %s %v", tl, last, err)
	}
	p.Start()
	p.Promote()
	p.Stop(syscall.SIGQUIT)
	if tl, last, ok, err := p.Host.ReadShutdownState(p.Ctx()); err != nil || ok {
		t.Errorf("a killed primary reports a clean shutdown: %d %s %v", tl, last, err)
	}
}
