package transport

import (
	"cmp"
	"context"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/dnscache"
	"matriarch/internal/util/message"
)

// Network opens connections. It is TCP in production, and a transporttest.Host in simulations.
type Network interface {
	// Listen opens a port; addr is host:port.
	Listen(addr string) (net.Listener, error)
	// Dial connects to addr (host:port) until ctx ends.
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// TCP implements Network with Linux TCP sockets. A connection fails when its peer has been silent for about 15 seconds.
type TCP struct {
	// Source is the address outgoing connections come from; nil lets the kernel choose.
	Source net.IP
	// Names lets connections succeed during a DNS outage. It may be nil.
	Names *dnscache.Cache
}

// unackedTimeout is how long sent data may stay unacknowledged before the kernel ends the connection.
const unackedTimeout = 15 * time.Second

var tcpKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 3 * time.Second, Count: 3}

// Listen implements Network. The kernel reports a new connection only when data arrives, or after a second. The
// attempts with which other nodes check this host therefore do not wake the process.
func (t TCP) Listen(addr string) (net.Listener, error) {
	lc := net.ListenConfig{KeepAliveConfig: tcpKeepAlive, Control: func(network, addr string, c syscall.RawConn) error {
		return cmp.Or(tuneSocket(network, addr, c), setTCPOption(c, unix.TCP_DEFER_ACCEPT, 1))
	}}
	l, err := lc.Listen(context.Background(), "tcp", addr) //nolint:forbidigo // Listen does not block
	if err != nil {
		return nil, message.Errorf("%w:\nHINT: check that the port is free and that the address belongs to this host",
			err)
	}
	return l, nil
}

// Dial implements Network.
func (t TCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	d := net.Dialer{KeepAliveConfig: tcpKeepAlive, Control: tuneSocket}
	if t.Source != nil && isSameIPFamily(t.Source, addr) {
		d.LocalAddr = &net.TCPAddr{IP: t.Source}
	}
	return t.Names.Dial(ctx, d, addr)
}

// isSameIPFamily reports whether source and addr are both IPv4 or both IPv6. It is true if addr has a host name.
func isSameIPFamily(source net.IP, addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	to := net.ParseIP(host)
	return to == nil || (to.To4() == nil) == (source.To4() == nil)
}

// tuneSocket sets TCP_USER_TIMEOUT. Accepted connections inherit it from their listener.
func tuneSocket(_, _ string, c syscall.RawConn) error {
	return setTCPOption(c, unix.TCP_USER_TIMEOUT, int(unackedTimeout.Milliseconds()))
}

func setTCPOption(c syscall.RawConn, option, value int) error {
	var serr error
	err := c.Control(func(fd uintptr) { serr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, value) })
	return cmp.Or(err, serr)
}

// SourceOf returns the source address for outgoing connections: the listen address if that is one specific IP address,
// and otherwise nil.
func SourceOf(listen string) net.IP {
	host, _, _ := net.SplitHostPort(listen) // The host is empty after an error.
	ip := net.ParseIP(host)
	if ip.IsUnspecified() {
		return nil
	}
	return ip
}
