package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// TestDisconnect checks that disconnect frees a child that waits for an unresponsive server. The child then reports
// over a second connection, which must have stayed open.
func TestDisconnect(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			listen := func() (net.Listener, netip.AddrPort) {
				l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
				if err != nil {
					t.Skipf("needs this address: %v", err)
				}
				t.Cleanup(func() { _ = l.Close() })
				return l, netip.MustParseAddrPort(l.Addr().String())
			}
			_, frozen := listen()
			l, healthy := listen()
			const script = "exec 3<>/dev/tcp/%[1]s/%[2]d 4<>/dev/tcp/%[1]s/%[3]d; read -u 3; echo >&4"
			command := fmt.Sprintf(script, host, frozen.Port(), healthy.Port())
			child := exec.CommandContext(t.Context(), "bash", "-c", command)
			require.NoError(t, child.Start())
			t.Cleanup(func() { _ = child.Wait() })
			report, err := l.Accept()
			require.NoError(t, err)
			defer report.Close()
			pidfd, _ := unix.PidfdOpen(child.Process.Pid, 0)
			defer unix.Close(pidfd)
			if _, err := unix.PidfdGetfd(pidfd, -1, 0); errors.Is(err, unix.EPERM) || errors.Is(err, unix.ENOSYS) {
				t.Skipf("needs pidfd_getfd: %v", err)
			}
			if n, err := disconnect(child.Process.Pid, []netip.AddrPort{frozen}); n != 0 || err != nil {
				t.Fatalf("closed %d connections of another server's processes: %v", n, err)
			}
			for n, tries := 0, 0; n == 0; tries++ { // The kernel's socket table can skip lines while it changes.
				n, err = disconnect(os.Getpid(), []netip.AddrPort{frozen})
				require.NoError(t, err, "nothing was closed")
				require.NotEqual(t, 100, tries, "nothing was closed")
			}
			_, err = report.Read(make([]byte, 1))
			require.NoError(t, err, "the other connection")
		})
	}
}

// TestDisconnectWithoutPermission denies pidfd_getfd, as the default seccomp profiles of containers do.
func TestDisconnectWithoutPermission(t *testing.T) {
	pidfdGetfd = func(int, int, int) (int, error) { return -1, unix.EPERM }
	defer func() { pidfdGetfd = unix.PidfdGetfd }()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	frozen := netip.MustParseAddrPort(l.Addr().String())
	script := fmt.Sprintf("exec 3<>/dev/tcp/127.0.0.1/%d; read -t 60 -u 3", frozen.Port())
	child := exec.CommandContext(t.Context(), "bash", "-c", script)
	require.NoError(t, child.Start())
	conn, err := l.Accept()
	require.NoError(t, err)
	defer conn.Close()
	for n, tries := 0, 0; n == 0; tries++ {
		n, err = disconnect(os.Getpid(), []netip.AddrPort{frozen})
		require.NoError(t, err, "nothing was closed")
		require.NotEqual(t, 100, tries, "nothing was closed")
	}
	if err := child.Wait(); child.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM {
		t.Errorf("the child ended with %v, want SIGTERM", err)
	}
}
