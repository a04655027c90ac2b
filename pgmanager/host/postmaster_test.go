package host_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestEndSendersLetsAShutdownEnd(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("ALTER SYSTEM SET wal_sender_timeout = 0") // it would wait for ever
	p.SQL("SELECT pg_reload_conf()")
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	rec := s.Eventually("streams", func(o pgmanager.Observation) bool { return o.Receiver != nil }).Receiver
	s.Must(syscall.Kill(rec.PID, syscall.SIGSTOP))
	defer syscall.Kill(rec.PID, syscall.SIGCONT)
	p.SQL("SELECT pg_logical_emit_message(false, 'fills the socket', repeat('x', 1000000)) FROM generate_series(1, 40)")
	for range 50 { // each wakes the walsender, which then uses up what room is left
		p.SQL("SELECT pg_reload_conf(), pg_sleep(0.01)")
	}
	p.Close()
	p.Must(p.Cmd.Process.Signal(syscall.SIGINT))
	<-time.After(300 * time.Millisecond)
	if _, ok := p.Host.Postmaster.Running(); !ok {
		t.Skip("the shutdown did not wait for the frozen standby")
	}
	p.Must(p.Host.Postmaster.TerminateWALSenders(p.Ctx()))
	server := p.Cmd
	p.End(syscall.SIGINT)
	c, err := p.Host.ControlData(p.Ctx())
	p.Must(err)
	if !server.ProcessState.Success() || c.State != "shut down" {
		t.Fatalf("%s, state %q", server.ProcessState, c.State)
	}
}

// TestFreeLocks: a lock file keeps nobody away unless its server lives.
func TestFreeLocks(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	stands := func(dir string) int {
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
	server, stranger, others := stands(h.Host.DataDir), stands("/"), stands(other)
	zombie := exec.Command("true")
	h.Must(zombie.Start())
	defer zombie.Wait()
	freed := strconv.Itoa(host.NoProcess)
	pid, lock := filepath.Join(h.Host.DataDir, "postmaster.pid"), filepath.Join(h.Host.SocketDir, ".s.PGSQL.5432.lock")
	h.Must(os.Mkdir(h.Host.SocketDir, 0o700))
	for _, c := range []struct {
		name, path string
		pid        int
		dir        string
		stays      bool
	}{
		{"the server", pid, server, h.Host.DataDir, true},
		{"the server, by another path", pid, server, h.Path("big/data"), true},
		{"another program", pid, stranger, h.Host.DataDir, false},
		{"the server that the directory was copied from", pid, others, other, false},
		{"nobody", pid, host.NoProcess - 1, h.Host.DataDir, true},
		{"the socket of another server that lives", lock, others, other, true},
		{"the socket of a server that is gone", lock, stranger, other, false},
		{"the socket, after the number went to another server", lock, others, h.Host.DataDir, false},
	} {
		rest := c.dir + "\n1700000000\n5432\n/tmp\n\n  131085 7\n"
		h.Must(os.WriteFile(c.path, []byte(strconv.Itoa(c.pid)+"\n"+rest), 0o600))
		h.Must(h.Host.Postmaster.ReleaseStaleLocks())
		want := strconv.Itoa(c.pid)
		if !c.stays {
			want = freed
		}
		if got := h.Read(c.path); got != want+"\n"+rest {
			t.Errorf("%s: %q", c.name, got)
		}
		h.Must(os.Remove(c.path))
	}
	for _, text := range []string{"", "\x00\x00\x00", strconv.Itoa(zombie.Process.Pid) + "\n"} { // as a power cut leaves them
		h.Must(os.WriteFile(pid, []byte(text), 0o600))
		h.Must(h.Host.Postmaster.ReleaseStaleLocks())
		if got := h.Read(pid); got != freed+"\n" {
			t.Errorf("%q: %q", text, got)
		}
	}
}

// TestReadShutdownState: a primary that stopped in order says where; who has that record has everything. Any other end says nothing.
func TestReadShutdownState(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	p.SQL("CREATE TABLE public.t AS SELECT 1 AS a")
	p.Must(p.Server.StartFreshSegment(p.Ctx()))
	p.End(syscall.SIGINT)
	tl, last, ok, err := p.Host.ReadShutdownState(p.Ctx())
	p.Must(err)
	if !ok || tl != 2 || last == 0 {
		t.Fatalf("timeline %d, last record at %s, in order %v", tl, last, ok)
	}
	o := s.Eventually("has the end", func(o pgmanager.Observation) bool { return o.Receiver == nil && o.Settled && o.ReplayLSN > last })
	if got := pgtest.Value[int](s, "SELECT a FROM public.t"); got != 1 || o.ReplayLSN > last+1024 {
		t.Errorf("%d; the standby stands at %s", got, o.ReplayLSN)
	}

	s.End(syscall.SIGINT)
	if tl, last, ok, err := s.Host.ReadShutdownState(s.Ctx()); err != nil || ok {
		t.Errorf("a standby claims to have ended as a primary: %d %s %v", tl, last, err)
	}
	p.Start()
	p.Promote()
	p.End(syscall.SIGQUIT)
	if tl, last, ok, err := p.Host.ReadShutdownState(p.Ctx()); err != nil || ok {
		t.Errorf("a killed primary claims to have ended in order: %d %s %v", tl, last, err)
	}
}
