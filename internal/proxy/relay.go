package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// lingerTime is how long the proxy waits, after shutting down its sending side, for the peer to close the connection.
const lingerTime = time.Second

// Relay copies data between client and server until the session or ctx ends, and closes both connections. It adds the
// number of bytes from the server to received.
func Relay(ctx context.Context, client, server *net.TCPConn, received *atomic.Uint64) {
	if relaySession(ctx, client, server, new(atomic.Uint64), received) != nil {
		_ = server.SetLinger(0) // A host that returns must not receive a statement that the client has given up.
	}
	_ = server.Close()
	CloseGracefully(client)
}

// relaySession copies data between client and server until the session ends. A client that has shut down its sending
// side still receives the server's responses. Both directions end at once if the server closes its side, a connection
// fails or ctx ends. The caller closes the connections.
func relaySession(ctx context.Context, client, server *net.TCPConn, toServer, toClient *atomic.Uint64) error {
	_ = client.SetDeadline(time.Time{})
	_ = server.SetDeadline(time.Time{})
	type end struct {
		ofServer bool
		err      error
	}
	ends := make(chan end, 2)
	go func() { ends <- end{false, relay(server, client, toServer)} }()
	go func() { ends <- end{true, relay(client, server, toClient)} }()
	var cause error
	done := ctx.Done()
	stop := func(err error) {
		if cause == nil {
			cause = err
		}
		if ctx.Err() != nil { // After ctx has ended, an I/O error is only a consequence of that.
			cause = context.Cause(ctx)
		}
		done = nil
		_ = client.SetDeadline(expiredDeadline)
		_ = server.SetDeadline(expiredDeadline)
	}
	for left := 2; left > 0; {
		select {
		case e := <-ends:
			left--
			if !e.ofServer && e.err == nil {
				_ = server.CloseWrite()
				continue
			}
			stop(e.err)
		case <-done:
			stop(context.Cause(ctx))
		}
	}
	if cause != nil {
		return fmt.Errorf("could not relay data between client and server: %w", cause)
	}
	return nil
}

// relayBuffers holds the buffers of the relays that have data, so an idle session needs none.
var relayBuffers = sync.Pool{New: func() any { return new([64 << 10]byte) }}

// relay copies from src to dst until src reaches EOF, and adds the number of bytes to n.
func relay(dst, src *net.TCPConn, n *atomic.Uint64) error {
	from, to := newRawConn(src), newRawConn(dst)
	var buffer *[64 << 10]byte
	var size int
	var errno syscall.Errno
	tryRead := func(fd uintptr) bool {
		buffer = relayBuffers.Get().(*[64 << 10]byte)
		size, errno = callSocket(unix.SYS_RECVFROM, fd, buffer[:])
		if errno == unix.EAGAIN {
			relayBuffers.Put(buffer)
		}
		return errno != unix.EAGAIN
	}
	for {
		if err := from.raw.Read(tryRead); err != nil || size == 0 {
			return joinErrno(err, errno)
		}
		written, err := to.Write(buffer[:size])
		relayBuffers.Put(buffer)
		n.Add(uint64(written))
		if err != nil {
			return err
		}
	}
}

// rawReader is the Read method of syscall.RawConn, which waits until a socket is readable.
type rawReader interface {
	Read(f func(fd uintptr) (done bool)) error
}

// waitReadable blocks until a socket has data, and returns a lower bound of the number of readable bytes. It consumes
// no data. A result of 0 without an error means EOF.
func waitReadable(raw rawReader) (int, error) {
	var n int
	var failed error
	var peek [1]byte
	err := raw.Read(func(fd uintptr) bool {
		n, failed = unix.IoctlGetInt(int(fd), unix.TIOCINQ)
		if n > 0 || failed != nil {
			return true
		}
		n, _, failed = unix.Recvfrom(int(fd), peek[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		return !errors.Is(failed, unix.EAGAIN)
	})
	if err == nil {
		err = failed
	}
	return max(n, 0), err
}

// watchHangup returns a channel, gone, that is closed when the client disconnects. It consumes no data. The caller must
// call stop before it reads from the client again.
func watchHangup(ctx context.Context, client *net.TCPConn) (gone <-chan struct{}, stop func()) {
	hung, quit := make(chan struct{}), make(chan struct{})
	setDeadline(ctx, client, time.Time{})
	go func() {
		defer close(quit)
		raw, err := client.SyscallConn()
		if err != nil {
			return
		}
		n, err := waitReadable(raw)
		if n == 0 && !errors.Is(err, os.ErrDeadlineExceeded) {
			close(hung)
		}
	}()
	return hung, func() {
		_ = client.SetDeadline(expiredDeadline)
		<-quit
		setDeadline(ctx, client, time.Time{})
	}
}

// CloseGracefully closes connections without losing sent data. It shuts down the sending side, and then discards
// incoming bytes for up to lingerTime. Closing a socket with unread bytes would make the kernel send a TCP reset, and
// the peer could lose data that it has not read yet.
func CloseGracefully(conns ...*net.TCPConn) {
	var wg sync.WaitGroup
	for _, c := range conns {
		wg.Go(func() {
			_ = c.SetDeadline(time.Now().Add(lingerTime))
			_ = c.CloseWrite()
			_, _ = io.Copy(io.Discard, c)
			_ = c.Close()
		})
	}
	wg.Wait()
}
