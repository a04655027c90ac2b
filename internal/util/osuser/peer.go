package osuser

import (
	"errors"
	"fmt"
	"net"

	"golang.org/x/sys/unix"
)

// ReadPeer returns the process, user and group IDs of the process at the other end of a Unix socket.
func ReadPeer(c *net.UnixConn) (peer *unix.Ucred, err error) {
	var optionErr error
	raw, err := c.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			peer, optionErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		})
	}
	if err = errors.Join(err, optionErr); err != nil {
		return nil, fmt.Errorf("could not read the credentials of the socket's peer: %w", err)
	}
	return peer, nil
}
