package tcpalive

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const timeout = 5 * time.Second

// connect returns a watched connection and its peer. The deadline is far shorter than the kernel's own timeouts.
func connect(t *testing.T) (watched, peer net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	watched, err = Dial(t.Context(), l.Addr().String(), timeout)
	require.NoError(t, err)
	peer, err = l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = watched.Close(), peer.Close() })
	_ = watched.SetDeadline(time.Now().Add(time.Minute))
	return watched, peer
}

// vanish makes the kernel drop all packets for a socket.
func vanish(t *testing.T, conn net.Conn) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	_ = raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	if errors.Is(err, unix.EPERM) {
		t.Skip("needs root, to attach a socket filter")
	} else if err != nil {
		t.Fatal(err)
	}
}

// fillWindow writes until the peer's receive window is closed, and returns the number of bytes.
func fillWindow(conn net.Conn) int64 {
	_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
	n, _ := conn.Write(make([]byte, 64<<20))
	return int64(n)
}

func TestVanishedPeerEndsConnection(t *testing.T) {
	t.Parallel()
	idle, peer := connect(t)
	vanish(t, peer)
	sending, peer := connect(t)
	vanish(t, peer)
	_, _ = sending.Write([]byte("x"))
	blocked, peer := connect(t)
	fillWindow(blocked)
	vanish(t, peer)
	for name, conn := range map[string]net.Conn{"idle": idle, "unacknowledged": sending, "closed window": blocked} {
		_, err := conn.Read(make([]byte, 1))
		require.Error(t, err, name)
		require.NotErrorIs(t, err, os.ErrDeadlineExceeded, name)
	}
}

func TestPeerMayPauseItsReading(t *testing.T) {
	t.Parallel()
	watched, peer := connect(t)
	size := fillWindow(watched)
	time.Sleep(3 * timeout) // By now, the window probes are more than one timeout apart.
	_, err := io.CopyN(io.Discard, peer, size)
	require.NoError(t, err)
}
