package proxy

import (
	"crypto/tls"
	"io"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// rawConn is a TCP connection that reads and writes with raw system calls. Its socket never blocks, so it can skip the
// scheduler's bookkeeping for blocking calls, which wakes other threads. It allows one reader and one writer at a time.
type rawConn struct {
	net.Conn
	raw         syscall.RawConn
	read, write socketCall
}

// socketCall holds the argument and the result of a system call, so that the call allocates nothing.
type socketCall struct {
	buffer []byte
	size   int
	errno  syscall.Errno
	try    func(fd uintptr) (isDone bool)
}

func (c *socketCall) bind(number uintptr) {
	c.try = func(fd uintptr) bool {
		c.size, c.errno = callSocket(number, fd, c.buffer)
		return c.errno != unix.EAGAIN
	}
}

func newRawConn(tcp *net.TCPConn) *rawConn {
	c := &rawConn{Conn: tcp}
	c.raw, _ = tcp.SyscallConn() // This fails only for a nil connection.
	c.read.bind(unix.SYS_RECVFROM)
	c.write.bind(unix.SYS_SENDTO)
	return c
}

// callSocket calls recvfrom or sendto. The size is 0 after an error.
func callSocket(number, fd uintptr, buffer []byte) (size int, _ syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall6(number, fd, uintptr(unsafe.Pointer(unsafe.SliceData(buffer))),
			uintptr(len(buffer)), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, 0, 0)
		if errno != unix.EINTR {
			return max(int(n), 0), errno
		}
	}
}

// joinErrno returns the error of the wait for a socket, or else that of the system call, or nil.
func joinErrno(waitErr error, errno syscall.Errno) error {
	if waitErr == nil && errno != 0 {
		return errno
	}
	return waitErr
}

func (c *rawConn) Read(p []byte) (int, error) {
	c.read.buffer = p
	waitErr := c.raw.Read(c.read.try)
	if err := joinErrno(waitErr, c.read.errno); err != nil {
		return 0, err
	}
	if c.read.size == 0 && len(p) > 0 {
		return 0, io.EOF
	}
	return c.read.size, nil
}

func (c *rawConn) Write(p []byte) (written int, _ error) {
	for ; written < len(p); written += c.write.size {
		c.write.buffer = p[written:]
		waitErr := c.raw.Write(c.write.try)
		if err := joinErrno(waitErr, c.write.errno); err != nil {
			return written, err
		}
	}
	c.write.buffer = nil
	return written, nil
}

// HasPeerClosed reports whether the other side has closed a TCP connection, which may be wrapped in TLS. It reads no
// data.
func HasPeerClosed(conn net.Conn) (isClosed bool, err error) {
	if encrypted, ok := conn.(*tls.Conn); ok {
		conn = encrypted.NetConn()
	}
	if wrapper, ok := conn.(*rawConn); ok {
		conn = wrapper.Conn
	}
	raw, _ := conn.(*net.TCPConn).SyscallConn() // This fails only for a nil connection.
	err = raw.Control(func(fd uintptr) {
		ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		isClosed = ready > 0
	})
	return isClosed, err
}
