package host_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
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

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestToolsAreStoppedByTheContext(t *testing.T) {
	n := pgtest.NewNode(t)
	const script = "#!/bin/sh\ntrap 'echo bye >&2; exit 1' INT\necho started >&2\nwhile :; do sleep 0.05; done\n"
	n.UseToolsIn(pgtest.ToolsWith(t, n.Host.Tools(), "pg_controldata", script))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	last := ""
	_, err := n.Host.Run(ctx, host.Command{Name: "pg_controldata", OnLine: func(line string) { last = line; cancel() }})
	if !errors.Is(err, context.Canceled) || last != "bye" {
		t.Fatalf("got error %v, and the last line of output was %q", err, last)
	}
}

func TestProgramOutputIsBounded(t *testing.T) {
	n := pgtest.NewNode(t)
	longestLine := 0
	run := func(script string) ([]byte, error) {
		return n.Host.RunProgram(n.Ctx(), []string{"/bin/sh", "-c", script}, nil, func(line string) {
			longestLine = max(longestLine, len(line))
		})
	}

	// pgBackRest lists a segment in 87 bytes.
	const listing = 500_000 * 87
	out, err := run("yes $(printf %086d 0) | head -n 500000")
	require.NoError(t, err, "a listing of 500,000 segments")
	require.Len(t, out, listing)

	// The exit code must not reach the caller, for which 1 means that a file is missing from the archive.
	out, err = run("trap '' PIPE; head -c 257M /dev/zero; exit 1")
	_, exited := errors.AsType[*exec.ExitError](err)
	require.False(t, exited, "257 MB of output")
	require.Empty(t, out, "257 MB of output")
	require.ErrorContains(t, err, "more than 256 MB to standard output", "257 MB of output")

	if _, err := run("head -c 1M /dev/zero | tr '\\0' x >&2"); err != nil || longestLine != 4096 {
		t.Errorf("a line of 1 MB on standard error was passed on with %d bytes: %v", longestLine, err)
	}
}

func TestToolOutputIsBounded(t *testing.T) {
	n := pgtest.NewNode(t)
	for script, want := range map[string]string{
		"head -c 17M /dev/zero":      "more than 16 MB to standard output",
		"head -c 257M /dev/zero >&2": "more than 256 MB to standard error",
	} {
		command := host.Command{Args: []string{"-c", script}}
		_, err := n.Host.Execute(n.Ctx(), "/bin/sh", command, host.CancelGrace, &bytesCounter{})
		require.ErrorContains(t, err, want, script)
		// A program that ignores the closed pipe is terminated too.
		ignoresSIGPIPE := host.Command{Args: []string{"-c", "trap '' PIPE; " + script + "; exec sleep 3600"}}
		_, err = n.Host.Execute(n.Ctx(), "/bin/sh", ignoresSIGPIPE, host.CancelGrace, &bytesCounter{})
		require.ErrorContains(t, err, want, "%s, then sleep", script)
	}
}

type bytesCounter struct{ bytes, lines int }

func (c *bytesCounter) Write(p []byte) (int, error) {
	c.bytes, c.lines = c.bytes+len(p), c.lines+bytes.Count(p, []byte("\n"))
	return len(p), nil
}

func TestHookOutputIsBounded(t *testing.T) {
	n := pgtest.NewNode(t)
	var log bytesCounter
	m := pgmanager.Assemble(&host.Host{Account: n.Host.Account, Log: slog.New(slog.NewTextHandler(&log, nil))})
	if err := m.Host.RunHook(n.Ctx(), "h", []string{"seq", "5000"}, nil); err != nil || log.lines > 1002 {
		t.Errorf("a hook with 5,000 lines of output has logged %d lines: %v", log.lines, err)
	}
	err := m.Host.RunHook(n.Ctx(), "h", []string{"head", "-c", "17M", "/dev/zero"}, nil)
	require.ErrorContains(t, err, "more than 16 MB", "a hook with 17 MB of output")
	require.LessOrEqual(t, len(err.Error()), 64<<10, "a hook with 17 MB of output")
}

// envTracedPID is an environment variable that makes the test binary trace the given process. The parent of a traced
// process cannot reap it, so after a kill the process looks as if it were hanging in the kernel.
const envTracedPID = "MATRIARCH_TEST_TRACED"

func TestRunProgram(t *testing.T) {
	n := pgtest.NewNode(t)
	var stderrLines []string
	sh := func(ctx context.Context, script string, args ...string) (string, error) {
		stderrLines = nil
		argv := append([]string{"/bin/sh", "-c", script, "sh"}, args...)
		onLine := func(line string) { stderrLines = append(stderrLines, line) }
		out, err := n.Host.RunProgram(ctx, argv, []string{"GIVEN=this"}, onLine)
		return string(out), err
	}
	code := func(err error) int {
		var exit *exec.ExitError
		if !errors.As(err, &exit) {
			return -1
		}
		return exit.ExitCode()
	}
	const script = `echo "$GIVEN $1 $(id -un) $(command -v pg_controldata)"; echo one >&2; printf two >&2; exit 3`
	out, err := sh(n.Ctx(), script, "a b")
	want := "this a b " + n.Host.Account.Name + " " + n.Host.Tools().Path("pg_controldata") + "\n"
	if code(err) != 3 || out != want || strings.Join(stderrLines, ",") != "one,two" {
		t.Errorf("stdout %q, error %v, stderr %q; want stdout %q", out, err, stderrLines, want)
	}
	out, err = sh(n.Ctx(), "sleep 300 & echo done")
	require.NoError(t, err, "a child keeps the output open")
	require.Equal(t, "done\n", out)
	for path, want := range map[string]error{"no-such-program": exec.ErrNotFound, "/no/such/program": os.ErrNotExist} {
		_, err := n.Host.RunProgram(n.Ctx(), []string{path}, nil, nil)
		require.ErrorIs(t, err, want, path)
	}
	version, err := n.Host.RunProgram(n.Ctx(), []string{"pg_controldata", "--version"}, nil, nil)
	require.NoError(t, err, "a PostgreSQL program from PATH")
	require.Contains(t, string(version), n.Host.Tools().Version.String())
}

// TestRunProgramEndsWithItsContext checks that cancellation kills a program that ignores SIGTERM and its children, and
// that RunProgram returns even if the program cannot be killed.
func TestRunProgramEndsWithItsContext(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		n := pgtest.NewNode(t)
		ctx, cancel := context.WithCancelCause(n.Ctx())
		cause := errors.New("no longer wanted")
		up, ended := make(chan string, 1), make(chan error, 1)
		go func() {
			const script = "trap '' TERM; sleep 1000 & echo $$ $! >&2; while :; do sleep 0.1; done"
			_, err := n.Host.RunProgram(ctx, []string{"/bin/sh", "-c", script}, nil, func(line string) { up <- line })
			ended <- err
		}()
		pids := strings.Fields(<-up)
		release := func() {}
		if hangs {
			release = holdAsTracee(t, pids[0])
		}
		cancel(cause)
		err := <-ended
		require.ErrorIs(t, err, cause, "hangs %v", hangs)
		require.Equal(t, hangs, strings.Contains(fmt.Sprint(err), "could not be killed"), "hangs %v", hangs)
		if left := n.Host.RunningPrograms().Load(); (left == 1) != hangs {
			t.Errorf("hangs %v: %d programs are left", hangs, left)
		}
		for deadline := time.Now().Add(pgtest.Timeout); isAlive(pids[1]); <-time.After(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("hangs %v: its child is still there", hangs)
			}
		}
		release()
		deadline := time.Now().Add(pgtest.Timeout)
		for ; n.Host.RunningPrograms().Load() != 0; <-time.After(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("hangs %v: the program is still counted after its exit", hangs)
			}
		}
	}
}

// holdAsTracee traces a process, so that its parent cannot reap it until release is called.
func holdAsTracee(t *testing.T, pid string) (release func()) {
	tracer := exec.Command(os.Args[0])
	tracer.Env = []string{envTracedPID + "=" + pid}
	in, err := tracer.StdinPipe()
	require.NoError(t, err)
	out, err := tracer.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, tracer.Start())
	release = func() { _ = in.Close(); _ = tracer.Wait() }
	answer := make([]byte, 64)
	if k, _ := out.Read(answer); string(answer[:k]) != "traced\n" {
		release()
		t.Skipf("this machine does not let one process trace another: %s", answer[:k])
	}
	return release
}

// isAlive reports whether a process exists and is not a zombie.
func isAlive(pid string) bool {
	b, err := os.ReadFile("/proc/" + pid + "/stat")
	return err == nil && !strings.Contains(string(b), ") Z ")
}

func init() {
	if os.Getenv(envTracedPID) == "" {
		return
	}
	runtime.LockOSThread()
	pid, _ := strconv.Atoi(os.Getenv(envTracedPID))
	if _, _, errno := syscall.Syscall6(syscall.SYS_PTRACE, unix.PTRACE_SEIZE, uintptr(pid), 0, 0, 0, 0); errno != 0 {
		fmt.Println(errno)
		os.Exit(1)
	}
	fmt.Println("traced")
	_, _ = os.Stdin.Read(make([]byte, 1))
	os.Exit(0)
}

func TestRunHook(t *testing.T) {
	pgtest.Parallel.Store(t, true) // The test changes the environment, so it must not run in parallel.
	s := pgtest.NewNode(t)
	dir := filepath.Dir(s.Host.DataDir)
	script := func(name, body string) []string {
		path := filepath.Join(dir, name)
		s.Must(os.WriteFile(path, []byte("#!/bin/sh\n"+body+"\n"), 0o755)) //nolint:gosec // a program
		return []string{path, "one argument"}
	}
	t.Setenv("SECRET_OF_THE_AGENT", "x")
	const checks = `test "$1" = "one argument" && test "$MATRIARCH_EPOCH" = 1.2 && ` +
		`test -z "$SECRET_OF_THE_AGENT" && test $(id -u) != 0`
	s.Must(s.Host.RunHook(s.Ctx(), "h", script("good", checks), []string{"MATRIARCH_EPOCH=1.2"}))
	err := s.Host.RunHook(s.Ctx(), "h", script("bad", "echo the reason >&2; exit 3"), nil)
	require.ErrorContains(t, err, "exit status 3", "failing hook")
	err = s.Host.RunHook(s.Ctx(), "h", []string{"/nowhere"}, nil)
	require.Error(t, err, "a missing program was run")
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	began := time.Now()
	err = s.Host.RunHook(ctx, "h", script("slow", "sleep 600 & sleep 600"), nil)
	require.ErrorContains(t, err, "timed out after")
	require.LessOrEqual(t, time.Since(began), pgtest.Timeout)
}

// TestProgramsRunInOwnSession checks that programs get their own process session. A program in the session of
// "matriarch bootstrap" could type commands into root's terminal.
func TestProgramsRunInOwnSession(t *testing.T) {
	n := pgtest.NewNode(t)
	script := `read -r pid _ _ _ _ session _ </proc/$$/stat; echo "$pid $session"`
	out, err := n.Host.RunProgram(n.Ctx(), []string{"/bin/sh", "-c", script}, nil, func(string) {})
	ids := strings.Fields(string(out))
	require.NoError(t, err, "process and session are %q", out)
	require.Len(t, ids, 2, "process and session are %q", out)
	require.Equal(t, ids[1], ids[0], "process and session are %q", out)
}

// TestOutputOfFailureIsOnlyLogged checks that errors, which viewers can read, do not quote a program's output.
func TestOutputOfFailureIsOnlyLogged(t *testing.T) {
	n := pgtest.NewNode(t)
	var log bytes.Buffer
	n.Host.Log = slog.New(slog.NewTextHandler(&log, nil))
	argv := []string{"/bin/sh", "-c", "printf s3cr3t >&2; exit 3"}
	hookErr := n.Host.RunHook(n.Ctx(), "h", argv, nil)
	_, firstErr := n.Host.RunProgram(n.Ctx(), argv, nil, func(string) {})
	_, repeatedErr := n.Host.RunProgram(n.Ctx(), argv, nil, func(string) {})
	for _, err := range []error{hookErr, firstErr, repeatedErr} {
		require.ErrorContains(t, err, "exit status 3 (see 'matriarch logs'")
		require.NotContains(t, err.Error(), "s3cr3t")
	}
	require.Equal(t, 2, strings.Count(log.String(), "s3cr3t"), log.String())
}
