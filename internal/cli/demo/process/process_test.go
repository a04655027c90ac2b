package process

import (
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// startChild starts a process. The returned function waits for its exit, and returns the signal that ended it.
func startChild(t *testing.T) (pid int, wait func() syscall.Signal) {
	cmd := exec.Command("sleep", "60")
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill() })
	return cmd.Process.Pid, func() syscall.Signal {
		_ = cmd.Wait()
		return cmd.ProcessState.Sys().(syscall.WaitStatus).Signal()
	}
}

func TestSlowScansStillKill(t *testing.T) {
	pid, wait := startChild(t)
	synctest.Test(t, func(t *testing.T) {
		scans := 0
		require.NoError(t, KillAll(func() ([]Process, error) {
			time.Sleep(2 * killTimeout)
			scans++
			if scans > 2 { // The process takes a moment to exit.
				return nil, nil
			}
			return []Process{{PID: pid}}, nil
		}))
	})
	require.Equal(t, syscall.SIGKILL, wait())
}

func TestKillAllReportsProcessThatStays(t *testing.T) {
	pid, wait := startChild(t)
	synctest.Test(t, func(t *testing.T) {
		err := KillAll(func() ([]Process, error) { return []Process{{PID: pid}}, nil })
		require.ErrorContains(t, err, "have not exited")
	})
	require.Equal(t, syscall.SIGKILL, wait())
}
