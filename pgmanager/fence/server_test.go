package fence

import (
	"bufio"
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestNewestConnectionWins(t *testing.T) {
	r := newRig(t)
	old := r.c
	r.c = r.dial()
	var kinds []Kind
	for e := range old.Events() {
		kinds = append(kinds, e.Kind)
	}
	require.Len(t, kinds, 2)
	require.Equal(t, Superseded, kinds[0])
	require.Equal(t, Closed, kinds[1])
	require.ErrorIs(t, old.Ping(t.Context()), ErrClosed, "call on the older connection")
	if old.Instance() != r.c.Instance() {
		t.Error("the instance changed")
	}
	must(t, r.c.Ping(t.Context()))
}

// TestPeekDoesNotDisconnectAgent checks that any client can query the status without disconnecting the agent, and that
// only the agent can give commands.
func TestPeekDoesNotDisconnectAgent(t *testing.T) {
	r := newRig(t)
	st, err := Peek(t.Context(), r.socket)
	must(t, err)
	require.Equal(t, r.c.Instance(), st.Instance, st)
	require.Equal(t, RoleNone, st.Role)
	require.Equal(t, r.cmd.Process.Pid, st.SentinelPID)
	unregistered, err := connect(t.Context(), r.socket)
	must(t, err)
	defer unregistered.Close()
	_, err = unregistered.Stop(t.Context(), StopRequest{Mode: Immediate})
	wantCode(t, err, ErrHello)
	wantCode(t, unregistered.Shutdown(t.Context()), ErrHello)
	must(t, r.c.Ping(t.Context()))
}

func TestRefusals(t *testing.T) {
	r := newRig(t)
	ctx := t.Context()
	if r.c.Version() != "test" || r.c.InitialStatus().Instance == "" {
		t.Errorf("the sentinel has version %q and status %+v", r.c.Version(), r.c.InitialStatus())
	}
	for _, c := range []struct {
		name string
		req  Request
		code Code
	}{
		{"unknown operation", Request{Op: "dance"}, ErrUnsupported},
		{"start without body", Request{Op: OpStart}, ErrInvalid},
		{"start with a relative path", Request{Op: OpStart, Start: &StartRequest{
			Argv: []string{"postgres", "-D", "/d"}, Dir: "/d", LogFile: "/l",
		}}, ErrInvalid},
		{"start of another directory", Request{Op: OpStart, Start: &StartRequest{
			Argv: []string{"/p", "-D", "/e"}, Dir: "/d", LogFile: "/l",
		}}, ErrInvalid},
		{"deadline without body", Request{Op: OpDeadline}, ErrInvalid},
		{
			"deadline of another instance",
			Request{Op: OpDeadline, Deadline: &Deadline{Instance: "x", Epoch: e1}},
			ErrInstance,
		},
		{"promote without body", Request{Op: OpPromote}, ErrInvalid},
		{"promote without server", Request{Op: OpPromote, Epoch: &e1}, ErrNotRunning},
		{"stop without body", Request{Op: OpStop}, ErrInvalid},
		{"stop of unknown mode", Request{Op: OpStop, Stop: &StopRequest{Mode: "smart"}}, ErrInvalid},
		{"stop with negative timeout", Request{Op: OpStop, Stop: &StopRequest{Mode: Fast, TimeoutMS: -1}}, ErrInvalid},
		{"adopt without body", Request{Op: OpAdopt}, ErrInvalid},
		{"adopt pid 1", Request{Op: OpAdopt, Adopt: &AdoptRequest{PID: 1, Dir: "/d"}}, ErrInvalid},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := r.c.call(ctx, c.req)
			wantCode(t, err, c.code)
		})
	}
	st, err := r.c.Stop(ctx, StopRequest{Mode: Fast})
	require.NoError(t, err, "stop with nothing to stop")
	require.Zero(t, st.ProcessCount, "stop with nothing to stop: %+v", st)
}

func TestBadLinesEndTheConnection(t *testing.T) {
	r := newRig(t)
	for name, line := range map[string]string{
		"no JSON":  "hello?\n",
		"too long": `{"id":1,"op":"` + strings.Repeat("x", MaxLine) + `"}` + "\n",
	} {
		t.Run(name, func(t *testing.T) {
			nc, err := net.Dial("unix", r.socket)
			must(t, err)
			defer nc.Close()
			must(t, nc.SetDeadline(time.Now().Add(waitLimit)))
			_, _ = nc.Write([]byte(line))
			for sc := bufio.NewScanner(nc); sc.Scan(); {
				if !strings.Contains(sc.Text(), string(ErrInvalid)) {
					t.Errorf("answer %s", sc.Text())
				}
			}
		})
	}
	must(t, r.c.Ping(t.Context()))
}

// TestConnectionLimit checks that connections beyond the limit do not disturb the agent's connection.
func TestConnectionLimit(t *testing.T) {
	r := newRig(t)
	for range 2 * maxConns {
		nc, err := net.Dial("unix", r.socket)
		must(t, err)
		defer nc.Close()
	}
	must(t, r.c.Ping(t.Context()))
}

func TestWrongUserIsRefused(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to become another user")
	}
	r := newRig(t)
	info, err := os.Stat(r.socket)
	must(t, err)
	if info.Mode().Perm() != 0o600 {
		t.Errorf("socket mode %v", info.Mode())
	}
	exe := filepath.Join(r.base, "peek")
	out, err := exec.Command("cp", executable(t), exe).CombinedOutput()
	require.NoError(t, err, "copy: %s", out)
	peek := func(uid, gid uint32) error {
		cmd := asServer(exec.Command(exe), uid, gid)
		cmd.Env = []string{envPeek + "=" + r.socket}
		out, err := cmd.CombinedOutput()
		t.Logf("uid %d: %v %s", uid, err, out)
		return err
	}
	must(t, os.Chmod(r.socket, 0o666)) // Now only the check of the peer's credentials protects the socket.
	must(t, peek(0, 0))
	require.Error(t, peek(r.as.UID, r.as.GID), "another user was admitted")
}

func TestShutdownAndSignals(t *testing.T) {
	r := newRig(t)
	for _, sig := range []syscall.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGPIPE} {
		must(t, r.cmd.Process.Signal(sig))
	}
	must(t, r.c.Ping(t.Context()))
	must(t, r.c.Shutdown(t.Context()))
	p, err := readProc(r.cmd.Process.Pid)
	require.NoError(t, err, "Shutdown returned before the sentinel had exited")
	require.EqualValues(t, 'Z', p.state)
	must(t, r.cmd.Wait())
	r.cmd = nil
	_, err = os.Stat(r.socket)
	require.ErrorIs(t, err, os.ErrNotExist, "the socket is left")
	r.awaitEvent(Closed)

	r.launch()
	must(t, r.cmd.Process.Signal(unix.SIGTERM))
	must(t, r.cmd.Wait())
	r.cmd = nil
}

func TestSecondSentinelIsRefused(t *testing.T) {
	r := newRig(t)
	cmd := exec.Command(executable(t))
	cmd.Env = append(os.Environ(), envSentinel+"="+r.socket)
	out, err := cmd.CombinedOutput()
	require.Error(t, err, "second sentinel")
	require.Contains(t, string(out), "another sentinel", "second sentinel")
	must(t, r.c.Ping(t.Context()))
}

// TestNewInstanceAfterKill checks that a new sentinel starts despite a stale socket file, and has a new instance ID.
func TestNewInstanceAfterKill(t *testing.T) {
	r := newRig(t)
	first := r.c.Instance()
	must(t, r.cmd.Process.Kill())
	_ = r.cmd.Wait()
	r.awaitEvent(Closed)
	r.launch()
	r.c = r.dial()
	if r.c.Instance() == first {
		t.Error("two sentinels have the same instance ID")
	}
	boot, _, ok := strings.Cut(first, "-")
	require.True(t, ok, first)
	require.NotEmpty(t, boot, first)
	require.True(t, strings.HasPrefix(r.c.Instance(), boot+"-"), first)
}

func TestSpawn(t *testing.T) {
	base := t.TempDir()
	cfg := SpawnConfig{
		Executable: executable(t), Args: []string{"sentinel"}, Socket: filepath.Join(base, "s"),
		LogFile: filepath.Join(base, "log"),
		Env:     append(os.Environ(), envSentinel+"="+filepath.Join(base, "s")),
	}
	must(t, Spawn(t.Context(), cfg))
	c, err := Dial(t.Context(), cfg.Socket)
	must(t, err)
	pid := c.InitialStatus().SentinelPID
	sid, err := unix.Getsid(pid)
	require.NoError(t, err)
	require.Equal(t, pid, sid)
	must(t, Spawn(t.Context(), cfg)) // The sentinel already responds, so this does nothing.
	st, err := c.Status(t.Context())
	require.NoError(t, err, "after the second Spawn")
	require.Equal(t, pid, st.SentinelPID, "after the second Spawn: %+v", st)
	must(t, c.Shutdown(t.Context()))
	for e := range c.Events() {
		t.Log(e.Kind, e.Reason)
	}

	cfg.Executable = "/bin/false"
	require.ErrorContains(t, Spawn(t.Context(), cfg), cfg.LogFile, "spawn of a program that ends")
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	cfg.Executable, cfg.Args = "/bin/sleep", []string{"20"}
	if err := Spawn(ctx, cfg); !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, os.ErrNotExist) {
		t.Errorf("spawn of a program that does not serve: %v", err)
	}
}

// TestSpawnResetsTimerSlack checks that the sentinel and PostgreSQL do not inherit the agent's timer slack.
func TestSpawnResetsTimerSlack(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	const own = time.Millisecond
	before, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	must(t, err)
	must(t, unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(own.Nanoseconds()), 0, 0, 0))
	defer func() { must(t, unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(before), 0, 0, 0)) }()
	cmd := exec.Command("/bin/sleep", "60")
	must(t, startWithDefaultTimerSlack(cmd.Start))
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	if got, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil || got != int(own) {
		t.Errorf("the caller's slack is %d afterwards: %v", got, err)
	}
	b, err := os.ReadFile(procPath(cmd.Process.Pid, "timerslack_ns"))
	if errors.Is(err, os.ErrPermission) {
		t.Skipf("needs the right to read the timer slack: %v", err)
	}
	must(t, err)
	if got := strings.TrimSpace(string(b)); got != strconv.FormatInt(defaultTimerSlack.Nanoseconds(), 10) {
		t.Errorf("the child's slack is %s ns", got)
	}
}

func TestListenRefusesLongPath(t *testing.T) {
	err := Run(t.Context(), Config{Socket: "/tmp/" + strings.Repeat("x", 120)})
	require.Error(t, err, "a path over the kernel's limit was accepted")
}

// TestAsyncWriterNeverBlocks checks that writing a log line does not block when the log file hangs.
func TestAsyncWriterNeverBlocks(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "log")
	must(t, unix.Mkfifo(fifo, 0o600)) // Opening a FIFO for writing blocks until there is a reader.
	w := newAsyncWriter(fifo)
	begin := time.Now()
	for range 10_000 {
		_, _ = w.Write([]byte("line\n"))
	}
	if d := time.Since(begin); d > waitLimit {
		t.Errorf("10,000 lines took %v", d)
	}
	f, err := os.Open(fifo) // This unblocks the writer.
	must(t, err)
	close(w.lines)
	<-w.done
	must(t, f.Close())
}
