package osuser

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestConfinedProcessReachesOnlyTheNetwork(t *testing.T) {
	if os.Getenv("MATRIARCH_TEST_FILTER") == "" { // The filter is permanent, so it needs a process of its own.
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "MATRIARCH_TEST_FILTER=1")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	parent := os.Getppid()
	_, _, _ = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0)
	hasLandlock := !errors.Is(restrictAllThreads(resolverPaths), errors.ErrUnsupported)
	require.NoError(t, filterSystemCalls())
	tcp, tcpErr := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	_, hostsErr := os.ReadFile("/etc/hosts")
	require.NoError(t, tcpErr, "TCP socket")
	require.NotErrorIs(t, hostsErr, os.ErrPermission, "TCP socket")
	denied := map[string]error{
		"kill": unix.Kill(parent, 0), "tgkill": unix.Tgkill(parent, parent, 0),
		"prlimit":  unix.Prlimit(parent, unix.RLIMIT_CPU, nil, new(unix.Rlimit)),
		"truncate": unix.Truncate("/nonexistent", 0), "chmod": unix.Chmod("/nonexistent", 0),
	}
	_, denied["Unix socket"] = unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	_, denied["F_SETOWN"] = unix.FcntlInt(uintptr(tcp), unix.F_SETOWN, parent)
	if hasLandlock {
		_, denied["another file in /etc"] = os.ReadFile("/etc/passwd")
	}
	for name, err := range denied {
		require.ErrorIs(t, err, os.ErrPermission, name)
	}
}
