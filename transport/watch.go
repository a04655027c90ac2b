package transport

import (
	"cmp"
	"context"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// WatchInterval is the time between two keepalives of Dialer.Watch, and the time in which each must be answered.
const WatchInterval = time.Second

// Watch keeps a connection to a node open, and returns the error that ends it. The two kernels exchange keepalives on
// it, which wake neither process. The first keepalive without an answer ends the connection. The boolean is false if
// the connection could not be opened within WatchInterval.
func (d *Dialer) Watch(ctx context.Context, addr, nodeID string) (wasOpen bool, err error) {
	dialCtx, cancel := context.WithTimeout(ctx, WatchInterval)
	defer cancel()
	c, err := d.Dial(dialCtx, KindWatch, addr, nodeID)
	if err != nil {
		return false, err
	}
	raw := c.(*conn).raw
	defer raw.Close()
	if tcp, ok := raw.(*net.TCPConn); ok {
		if err := shortenKeepalives(tcp); err != nil {
			return false, err
		}
	}
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	_, err = c.Read(make([]byte, 1))
	return true, err
}

func shortenKeepalives(c *net.TCPConn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	config := net.KeepAliveConfig{Enable: true, Idle: WatchInterval, Interval: WatchInterval, Count: 1}
	return cmp.Or(setTCPOption(raw, unix.TCP_USER_TIMEOUT, 0), c.SetKeepAliveConfig(config)) // It would override Count.
}
