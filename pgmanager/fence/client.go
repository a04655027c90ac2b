package fence

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

// ErrClosed is returned by every call on a connection that has ended.
var ErrClosed = errors.New("the connection to the sentinel (fencing process) is closed")

// eventQueueSize is how many events are buffered for a slow reader. Beyond that, the oldest events are dropped.
const eventQueueSize = 64

// Client is the agent's connection to the sentinel. It is safe for concurrent use. If the sentinel refuses a request,
// the method returns an *Error. After any other error it is unknown whether the request took effect.
type Client struct {
	nc            net.Conn
	version       string
	initialStatus Status
	events        chan Event
	done          chan struct{}

	writeMu sync.Mutex
	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]chan Response // nil once the connection ended
}

// Dial connects to the sentinel's Unix socket and registers the caller as the agent. The sentinel then closes the
// connection of any previous agent.
func Dial(ctx context.Context, socket string) (*Client, error) {
	c, err := connect(ctx, socket)
	if err != nil {
		return nil, err
	}
	r, err := c.call(ctx, Request{Op: OpHello})
	if err == nil && r.Status == nil {
		err = errors.New("internal error: the sentinel's response contains no status")
	}
	if err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("handshake with the sentinel (fencing process) on socket %s failed: %w", socket, err)
	}
	c.version, c.initialStatus = r.Version, *r.Status
	return c, nil
}

// Peek queries the sentinel's status over a temporary connection. Unlike Dial, it does not disconnect the agent.
func Peek(ctx context.Context, socket string) (Status, error) {
	c, err := connect(ctx, socket)
	if err != nil {
		return Status{}, err
	}
	defer c.Close()
	return c.Status(ctx)
}

func connect(ctx context.Context, socket string) (*Client, error) {
	var d net.Dialer
	var nc net.Conn
	err := osuser.WithOwnRights(func() (err error) { // Only the socket's owner may connect.
		nc, err = d.DialContext(ctx, "unix", socket)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("the sentinel is unreachable: %w", err)
	}
	c := &Client{
		nc: nc, events: make(chan Event, eventQueueSize), done: make(chan struct{}),
		pending: map[uint64]chan Response{},
	}
	go c.readLoop()
	return c, nil
}

// Version returns the sentinel's version.
func (c *Client) Version() string { return c.version }

// Instance returns the random ID that the sentinel generated when it started. A lease is granted to one such ID, so a
// restarted sentinel cannot use an earlier lease.
func (c *Client) Instance() string { return c.initialStatus.Instance }

// InitialStatus returns the status that the sentinel reported when Dial connected.
func (c *Client) InitialStatus() Status { return c.initialStatus }

// Events returns the channel of the sentinel's notifications. The last event has the kind Closed. If the reader falls
// behind, only the newest 64 events are kept.
func (c *Client) Events() <-chan Event { return c.events }

// Close closes the connection. PostgreSQL keeps running.
func (c *Client) Close() error {
	err := c.nc.Close()
	<-c.done
	return err
}

// Status queries the current status of the sentinel and its PostgreSQL server.
func (c *Client) Status(ctx context.Context) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpStatus})
}

// Ping returns nil if the sentinel's event loop, which enforces the lease deadline, responds.
func (c *Client) Ping(ctx context.Context) error {
	return c.callWithoutStatus(ctx, Request{Op: OpPing})
}

// SetDeadline sends the expiry time of a new or renewed lease. The sentinel refuses a deadline that is older than the
// last one.
func (c *Client) SetDeadline(ctx context.Context, d Deadline) error {
	return c.callWithoutStatus(ctx, Request{Op: OpDeadline, Deadline: &d})
}

// Start starts PostgreSQL as standby. It returns once the process exists.
func (c *Client) Start(ctx context.Context, r StartRequest) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpStart, Start: &r})
}

// Promote requests the promotion of the standby under the lease of epoch e, and returns without waiting. The event
// RoleChange reports that the server has left recovery. The call may be repeated.
func (c *Client) Promote(ctx context.Context, e Epoch) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpPromote, Epoch: &e})
}

// Stop stops PostgreSQL and returns when no process is left. If ctx ends earlier, the stop goes on.
func (c *Client) Stop(ctx context.Context, r StopRequest) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpStop, Stop: &r})
}

// Adopt makes the sentinel supervise a running postmaster that it did not start.
func (c *Client) Adopt(ctx context.Context, r AdoptRequest) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpAdopt, Adopt: &r})
}

// SetWatchdog configures the kernel watchdog that the sentinel arms at future promotions.
func (c *Client) SetWatchdog(ctx context.Context, r WatchdogRequest) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpWatchdog, Watchdog: &r})
}

// RetireEpoch makes the sentinel refuse any future promotion under epoch e. Because the local standby can then no
// longer become primary under that epoch's lease, the agent can safely release the lease without stopping the standby.
func (c *Client) RetireEpoch(ctx context.Context, e Epoch) error {
	_, err := c.callForStatus(ctx, Request{Op: OpRetireEpoch, Epoch: &e})
	return err
}

// SuspendFencing stops the enforcement of the lease deadline and disarms the watchdog, so that an operator can work on
// the server. It lasts until ResumeFencing.
func (c *Client) SuspendFencing(ctx context.Context) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpSuspendFencing})
}

// ResumeFencing makes the sentinel enforce the lease deadline again, after fencing was suspended. A running primary may
// continue until the given deadline. If the argument is nil and the primary has no unexpired deadline, the primary is
// killed immediately.
func (c *Client) ResumeFencing(ctx context.Context, d *Deadline) (Status, error) {
	return c.callForStatus(ctx, Request{Op: OpResumeFencing, Deadline: d})
}

// exitTimeout limits the wait for a sentinel whose exit hangs, for example on the disk of its log.
const exitTimeout = 10 * time.Second

// Shutdown makes the sentinel exit, and waits until its process has ended. The sentinel refuses while any PostgreSQL
// process is running.
func (c *Client) Shutdown(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	status, err := c.Status(ctx)
	if err != nil {
		return err
	}
	pidfd, err := unix.PidfdOpen(status.SentinelPID, 0)
	if err != nil {
		return fmt.Errorf("could not watch the sentinel's process %d: %w", status.SentinelPID, err)
	}
	defer func() { _ = unix.Close(pidfd) }()
	if err := c.callWithoutStatus(ctx, Request{Op: OpShutdown}); err != nil {
		return err
	}
	const pollTimeoutMS = 100
	for ctx.Err() == nil { // A pidfd becomes readable when its process exits.
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, pollTimeoutMS)
		if ready > 0 || err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
	return fmt.Errorf("the sentinel's process %d has not exited: %w", status.SentinelPID, ctx.Err())
}

func (c *Client) callWithoutStatus(ctx context.Context, r Request) error {
	if _, err := c.call(ctx, r); err != nil {
		return fmt.Errorf("sentinel request %q failed: %w", r.Op, err)
	}
	return nil
}

func (c *Client) callForStatus(ctx context.Context, r Request) (Status, error) {
	resp, err := c.call(ctx, r)
	if err == nil && resp.Status == nil {
		err = errors.New("internal error: the sentinel's response contains no status")
	}
	if err != nil {
		return Status{}, fmt.Errorf("sentinel request %q failed: %w", r.Op, err)
	}
	return *resp.Status, nil
}

// call sends a request and waits for its answer.
func (c *Client) call(ctx context.Context, r Request) (Response, error) {
	answer := make(chan Response, 1)
	c.mu.Lock()
	if c.pending == nil {
		c.mu.Unlock()
		return Response{}, ErrClosed
	}
	c.lastID++
	r.ID = c.lastID
	c.pending[r.ID] = answer
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		delete(c.pending, r.ID)
		c.mu.Unlock()
	}()
	if err := c.write(r); err != nil {
		return Response{}, err
	}
	select {
	case resp := <-answer:
		return resp.result()
	case <-ctx.Done():
		return Response{}, ctx.Err()
	case <-c.done:
	}
	select {
	case resp := <-answer: // The answer arrived before the connection closed.
		return resp.result()
	default:
		return Response{}, ErrClosed
	}
}

// result returns the response, or an *Error if the sentinel refused the request.
func (r Response) result() (Response, error) {
	if r.Code != "" {
		return Response{}, &Error{Code: r.Code, Message: r.Error}
	}
	return r, nil
}

// write sends a request as one line of JSON. Any write error closes the connection, because a partial line would
// corrupt the next request.
func (c *Client) write(r Request) error {
	b, err := encode(r)
	if err != nil {
		return err
	}
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	err = c.nc.SetWriteDeadline(time.Now().Add(writeTimeout))
	if err == nil {
		_, err = c.nc.Write(b)
	}
	if err != nil {
		_ = c.nc.Close()
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	return nil
}

func (c *Client) readLoop() {
	sc := bufio.NewScanner(c.nc)
	sc.Buffer(make([]byte, 0, 1024), MaxLine)
	for sc.Scan() {
		var e Event // events and responses share no field but the status
		var r Response
		if json.Unmarshal(sc.Bytes(), &e) != nil || json.Unmarshal(sc.Bytes(), &r) != nil {
			break
		}
		if e.Kind != "" {
			c.queueEvent(e)
			continue
		}
		c.mu.Lock()
		answer := c.pending[r.ID]
		delete(c.pending, r.ID)
		c.mu.Unlock()
		if answer != nil {
			answer <- r
		}
	}
	_ = c.nc.Close()
	c.mu.Lock()
	c.pending = nil
	c.mu.Unlock()
	close(c.done)
	reason := "the sentinel closed the connection"
	if err := sc.Err(); err != nil {
		reason = err.Error()
	}
	c.queueEvent(Event{Kind: Closed, Reason: reason})
	close(c.events)
}

// queueEvent adds an event to the queue, and drops the oldest event if the queue is full. Only readLoop calls it.
func (c *Client) queueEvent(e Event) {
	for {
		select {
		case c.events <- e:
			return
		default:
		}
		select {
		case <-c.events:
		default:
		}
	}
}
