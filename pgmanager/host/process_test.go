package host_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/pgmanager/host"
)

func TestReadProcess(t *testing.T) {
	sleep, err := exec.LookPath("sleep")
	require.NoError(t, err)
	misleading := filepath.Join(t.TempDir(), "a) T (b") // The name precedes the state in /proc/PID/stat.
	require.NoError(t, os.Symlink(sleep, misleading))
	cmd := exec.CommandContext(t.Context(), misleading, "600")
	cmd.Args[0] = "sleep"
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	pid := cmd.Process.Pid

	for _, c := range []struct {
		signal            syscall.Signal
		event             int
		isAlive, isFrozen bool
	}{
		{syscall.SIGSTOP, unix.WSTOPPED, true, true},
		{syscall.SIGCONT, unix.WCONTINUED, true, false},
		{syscall.SIGKILL, unix.WEXITED, false, false}, // WNOWAIT leaves a zombie.
	} {
		require.NoError(t, cmd.Process.Signal(c.signal))
		require.NoError(t, unix.Waitid(unix.P_PID, pid, nil, c.event|unix.WNOWAIT, nil))
		p, isAlive := host.ReadProcess(pid)
		require.Equal(t, c.isAlive, isAlive, "after the signal %q", c.signal)
		require.Equal(t, c.isFrozen, p.IsFrozen, "after the signal %q", c.signal)
	}
}
