package daemon

import (
	"errors"
	"math"

	"golang.org/x/sys/unix"

	"matriarch/internal/proxy"
)

// SetListening makes a port accept or refuse connections, and reports whether that was a change. A refusal by the
// kernel is the only one after which every driver and load balancer tries the next host. The agent does this, because
// the proxy process may not call listen.
func (s *Supervisor) SetListening(kind proxy.Kind, shouldListen bool) (hasChanged bool, err error) {
	for i, l := range s.config.Listeners {
		if l.Kind == kind {
			raw, _ := s.ports[i].SyscallConn() // Open has opened every port.
			_ = raw.Control(func(fd uintptr) { hasChanged, err = setListening(int(fd), shouldListen) })
		}
	}
	return hasChanged, err
}

// setListening keeps the socket bound. While it does not listen, SO_REUSEADDR is off, so that no other program can take
// the port.
func setListening(fd int, shouldListen bool) (hasChanged bool, err error) {
	listens, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
	setReuse := func(value int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, value) }
	switch {
	case err != nil || shouldListen == (listens != 0):
		return false, err
	case shouldListen:
		return true, errors.Join(setReuse(1), unix.Listen(fd, math.MaxUint16)) // The kernel limits the backlog.
	}
	return true, errors.Join(setReuse(0), unix.Shutdown(fd, unix.SHUT_RD))
}
