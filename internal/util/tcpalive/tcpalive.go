// Package tcpalive ends a TCP connection whose peer has vanished, and spares one whose peer merely does not read.
//
// No socket option does both. Keepalives are not sent while data is unacknowledged, and TCP_USER_TIMEOUT also expires
// while a live peer's receive window is closed.
package tcpalive

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// DefaultTimeout outlasts the longest tolerated_silence, together with the backoff of TCP's retransmissions.
const DefaultTimeout = 30 * time.Second

// checksPerTimeout is the number of keepalives, and of checks for unacknowledged data, within one timeout.
const checksPerTimeout = 5

// Dial opens a TCP connection to host:port, and calls Watch for it.
func Dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	if err := Watch(conn.(*net.TCPConn), timeout); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// Watch closes conn once its peer's kernel has been silent for about the given time, which should be a multiple of
// 5 s. The watch ends by itself after conn is closed.
func Watch(conn *net.TCPConn, timeout time.Duration) error {
	interval := timeout / checksPerTimeout
	keepalives := net.KeepAliveConfig{Enable: true, Idle: interval, Interval: interval, Count: checksPerTimeout - 1}
	if err := conn.SetKeepAliveConfig(keepalives); err != nil {
		return fmt.Errorf("could not enable TCP keepalives: %w", err)
	}
	var check func()
	check = func() {
		switch info := readInfo(conn); {
		case info == nil: // The connection is closed.
		case hasVanished(info, timeout):
			_ = conn.SetLinger(0) // The kernel must not deliver the pending data later.
			_ = conn.Close()
		default:
			time.AfterFunc(interval, check)
		}
	}
	time.AfterFunc(interval, check)
	return nil
}

// readInfo returns nil if the connection is closed.
func readInfo(conn *net.TCPConn) (info *unix.TCPInfo) {
	raw, _ := conn.SyscallConn() // Only a nil connection has none.
	_ = raw.Control(func(fd uintptr) { info, _ = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) })
	return info
}

// CountRetransmissions returns how many segments conn has sent again since it was opened.
func CountRetransmissions(conn *net.TCPConn) uint32 {
	if info := readInfo(conn); info != nil {
		return info.Total_retrans
	}
	return 0
}

// hasVanished reports whether the peer has left retransmissions or window probes unanswered. Silence alone proves
// nothing, because the probes of a closed window become up to two minutes apart, and the last one may be on its way.
func hasVanished(info *unix.TCPInfo, timeout time.Duration) bool {
	silence := time.Duration(info.Last_ack_recv) * time.Millisecond
	isWindowOpen := info.Snd_wnd > 0
	return silence >= timeout && (isWindowOpen && info.Retransmits > 0 || info.Probes > 1)
}
