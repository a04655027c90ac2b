package fence

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

const (
	maxConns      = 16
	helloTimeout  = 10 * time.Second // idle timeout of a connection that has not sent OpHello
	writeTimeout  = time.Second
	sendQueueSize = 64
	maxSockPath   = 107 // bytes, the kernel's limit
)

// server accepts connections on the sentinel's Unix socket, and passes their requests to the event loop. It knows
// nothing about PostgreSQL.
type server struct {
	log      *slog.Logger
	ln       *net.UnixListener
	lock     *os.File
	requests chan incoming
	done     chan struct{}
	writers  sync.WaitGroup

	mu    sync.Mutex
	conns map[*conn]struct{}
}

// incoming is a message for the event loop: a client's request, or a notice that the client's connection has closed.
type incoming struct {
	c     *conn
	req   Request
	ended bool
}

// conn is a client's connection to the sentinel. Sending never blocks: a client that does not read is disconnected.
type conn struct {
	nc *net.UnixConn

	mu     sync.Mutex
	out    chan []byte
	closed bool
}

// listen creates the sentinel's Unix socket, and replaces a stale socket file. It first locks the file path+".lock", so
// that two sentinels never serve the same socket.
func listen(path string, log *slog.Logger) (*server, error) {
	if len(path) > maxSockPath {
		return nil, fmt.Errorf("cannot listen on socket %s: the path is longer than %d bytes; choose a shorter path",
			path, maxSockPath)
	}
	lock, err := os.OpenFile(path+".lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("could not lock the sentinel's socket: %w", err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = lock.Close()
		return nil, fmt.Errorf("could not lock %s: another sentinel (fencing process) is already using this socket: %w",
			lock.Name(), err)
	}
	_ = os.Remove(path)
	mask := unix.Umask(0o177)
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	unix.Umask(mask)
	if err != nil {
		_ = lock.Close()
		return nil, fmt.Errorf("could not listen on %s: %w", path, err)
	}
	s := &server{
		log: log, ln: ln, lock: lock, requests: make(chan incoming), done: make(chan struct{}),
		conns: map[*conn]struct{}{},
	}
	go s.accept()
	return s, nil
}

func (s *server) accept() {
	for {
		nc, err := s.ln.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of descriptors, or the peer left early
			s.log.Warn("accept", "error", err)
			select {
			case <-s.done:
				return
			case <-time.After(100 * time.Millisecond):
			}
			continue
		}
		if err := checkPeer(nc); err != nil {
			s.log.Warn("sentinel rejected a connection", "error", err)
			_ = nc.Close()
			continue
		}
		s.open(nc)
	}
}

// checkPeer returns an error unless the client runs as root or as the sentinel's user.
func checkPeer(nc *net.UnixConn) error {
	cred, err := osuser.ReadPeer(nc)
	if err != nil {
		return err
	}
	if cred.Uid != 0 && int(cred.Uid) != os.Geteuid() {
		return fmt.Errorf("connecting process %d has uid %d, but only uid %d and root are allowed",
			cred.Pid, cred.Uid, os.Geteuid())
	}
	return nil
}

func (s *server) open(nc *net.UnixConn) {
	c := &conn{nc: nc, out: make(chan []byte, sendQueueSize)}
	s.mu.Lock()
	full := len(s.conns) >= maxConns
	if !full {
		s.conns[c] = struct{}{}
		s.writers.Add(1)
	}
	s.mu.Unlock()
	if full {
		s.log.Warn("sentinel rejected a connection", "error", "too many connections")
		_ = nc.Close()
		return
	}
	go s.write(c)
	go s.read(c)
}

func (s *server) read(c *conn) {
	sc := bufio.NewScanner(c.nc)
	sc.Buffer(make([]byte, 0, 1024), MaxLine)
	hello := false
	for {
		var until time.Time
		if !hello {
			until = time.Now().Add(helloTimeout)
		}
		if c.nc.SetReadDeadline(until) != nil || !sc.Scan() {
			break
		}
		var r Request
		if err := json.Unmarshal(sc.Bytes(), &r); err != nil {
			c.send(Response{ID: r.ID, Code: ErrInvalid, Error: "could not parse the request: " + err.Error()})
			break
		}
		hello = hello || r.Op == OpHello
		select {
		case s.requests <- incoming{c: c, req: r}:
		case <-s.done:
			return
		}
	}
	select {
	case s.requests <- incoming{c: c, ended: true}:
	case <-s.done:
	}
	c.closeAfterFlush()
}

func (s *server) write(c *conn) {
	defer s.writers.Done()
	for b := range c.out {
		if c.nc.SetWriteDeadline(time.Now().Add(writeTimeout)) != nil {
			break
		}
		if _, err := c.nc.Write(b); err != nil {
			break
		}
	}
	_ = c.nc.Close()
	c.closeAfterFlush()
	s.mu.Lock()
	delete(s.conns, c)
	s.mu.Unlock()
}

// close stops listening, and closes each connection after its queued messages have been sent.
func (s *server) close() {
	close(s.done)
	_ = s.ln.Close() // unlinks the socket
	s.mu.Lock()
	for c := range s.conns {
		c.closeAfterFlush()
	}
	s.mu.Unlock()
	s.writers.Wait()
	_ = s.lock.Close()
}

// send queues a message.
func (c *conn) send(m any) {
	b, err := encode(m)
	if err != nil {
		c.closeAfterFlush()
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	select {
	case c.out <- b:
	default:
		c.closed = true
		close(c.out)
	}
}

// closeAfterFlush closes the connection after its queued messages have been sent.
func (c *conn) closeAfterFlush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.closed = true
		close(c.out)
	}
}
