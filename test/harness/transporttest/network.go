package transporttest

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// FakeNet is an in-memory network with injectable faults, for simulations in testing/synctest. Create it inside the
// synctest bubble. A host's name is the part of an address before the colon; methods accept a host or an address.
//
// FakeNet blocks only on condition variables and timers. Callers must not hold a contended mutex across a read or
// write, as two goroutines in one TLS handshake would. synctest does not count waiting for a mutex as blocked, so the
// clock would stand still.
//
// A cut link loses no data. Like TCP under packet loss, it buffers up to 64 KiB for each connection and direction, and
// delivers the data in order once the link is healed. When the buffer is full, writers block until their deadline.
type FakeNet struct {
	mu        sync.Mutex
	change    *sync.Cond // signals a change of the topology, a listener or a backlog
	rng       *rand.Rand
	hosts     map[string]*Host
	listeners map[string]*fakeListener
	conns     map[*fakeConn]struct{}
	cut       map[link]bool
	delay     map[link]time.Duration
	isolated  map[string]bool
	frozen    map[string]bool
	standard  time.Duration // delay of links without their own
	jitter    time.Duration
	resets    float64 // chance that a write resets its connection
	nextPort  int
}

type link struct{ from, to string }

const (
	fakeBacklog     = 128
	fakeDialTimeout = time.Minute // about as long as a kernel retries a SYN
)

// NewFakeNet returns an empty simulated network without delays and faults.
func NewFakeNet() *FakeNet {
	n := &FakeNet{
		hosts: map[string]*Host{}, listeners: map[string]*fakeListener{}, conns: map[*fakeConn]struct{}{},
		cut: map[link]bool{}, delay: map[link]time.Duration{}, isolated: map[string]bool{}, frozen: map[string]bool{},
		rng: rand.New(rand.NewPCG(1, 1)), nextPort: 40000,
	}
	n.change = sync.NewCond(&n.mu)
	return n
}

// Seed seeds the random number generator for jitter and connection resets.
func (n *FakeNet) Seed(seed uint64) {
	n.update(func() { n.rng = rand.New(rand.NewPCG(seed, seed)) })
}

// Host returns one host's access to the network, and creates the host if necessary. After Kill, the old value stays
// unusable and Host returns a new one.
func (n *FakeNet) Host(addr string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	name := hostOf(addr)
	h := n.hosts[name]
	if h == nil || h.dead {
		h = &Host{net: n, name: name}
		n.hosts[name] = h
	}
	return h
}

// Cut stops the delivery of data from fromHost to toHost, and buffers that data. The opposite direction is not
// affected.
func (n *FakeNet) Cut(fromHost, toHost string) {
	n.update(func() { n.cut[link{hostOf(fromHost), hostOf(toHost)}] = true })
}

// Heal restores the link from fromHost to toHost after Cut, and delivers the buffered data.
func (n *FakeNet) Heal(fromHost, toHost string) {
	n.update(func() { delete(n.cut, link{hostOf(fromHost), hostOf(toHost)}) })
}

// Isolate cuts a host off from all others, in both directions; it still reaches itself.
func (n *FakeNet) Isolate(host string) { n.update(func() { n.isolated[hostOf(host)] = true }) }

// Rejoin reconnects a host that Isolate has cut off.
func (n *FakeNet) Rejoin(host string) { n.update(func() { delete(n.isolated, hostOf(host)) }) }

// HealAll restores all cut links and reconnects all isolated hosts. Frozen hosts stay frozen, and delays are unchanged.
func (n *FakeNet) HealAll() {
	n.update(func() { clear(n.cut); clear(n.isolated) })
}

// Freeze stops delivery to and from a host, as if its processes were stopped. Other hosts can still connect to its
// listeners, but receive no data.
func (n *FakeNet) Freeze(host string) { n.update(func() { n.frozen[hostOf(host)] = true }) }

// Thaw resumes delivery to and from a frozen host, including the buffered data.
func (n *FakeNet) Thaw(host string) { n.update(func() { delete(n.frozen, hostOf(host)) }) }

// SetDelay sets the one-way delay of a link for data written from now on.
func (n *FakeNet) SetDelay(from, to string, d time.Duration) {
	n.update(func() { n.delay[link{hostOf(from), hostOf(to)}] = d })
}

// SetDefaultDelay sets the one-way delay d for all links that have no delay of their own. Every link also gets a random
// extra delay of up to jitter.
func (n *FakeNet) SetDefaultDelay(d, jitter time.Duration) {
	n.update(func() { n.standard, n.jitter = d, jitter })
}

// SetResets makes every write reset its connection with probability p (0 to 1).
func (n *FakeNet) SetResets(p float64) { n.update(func() { n.resets = p }) }

// Drop resets all connections between two hosts at once, at both ends, even over a cut link.
func (n *FakeNet) Drop(a, b string) {
	a, b = hostOf(a), hostOf(b)
	n.update(func() {
		for c := range n.conns {
			if (c.out.from == a && c.out.to == b) || (c.out.from == b && c.out.to == a) {
				c.reset()
			}
		}
	})
}

// CloseAll closes a host's connections as the kernel does for a killed process that has no unread data. Peers receive
// the data already sent, and then EOF.
func (n *FakeNet) CloseAll(host string) {
	n.update(func() {
		for c := range n.conns {
			if c.out.from == hostOf(host) {
				c.finish(io.EOF)
			}
		}
	})
}

// Kill simulates kill -9 of a host's processes: the host's listeners and connections close, and its Host value becomes
// unusable. Peers still receive the data already sent, and then a reset. To simulate a power cut, call Isolate first.
func (n *FakeNet) Kill(host string) {
	host = hostOf(host)
	n.update(func() {
		if h := n.hosts[host]; h != nil {
			h.dead = true
		}
		for _, l := range n.listeners {
			if l.host.name == host {
				l.close()
			}
		}
		for c := range n.conns {
			if c.out.from == host {
				c.finish(syscall.ECONNRESET)
			}
		}
	})
}

// update calls change with the mutex held, and then wakes all connections and listeners so that they see the new
// topology.
func (n *FakeNet) update(change func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change()
	n.change.Broadcast()
	for c := range n.conns {
		c.in.wake.Broadcast()
		c.out.wake.Broadcast() // The other end may be closed, and no longer in n.conns.
	}
	for _, l := range n.listeners {
		l.wake.Broadcast()
	}
}

// carries reports whether packets pass from one host to the other.
func (n *FakeNet) carries(from, to string) bool {
	return !n.cut[link{from, to}] && (from == to || (!n.isolated[from] && !n.isolated[to]))
}

// delivers reports whether data written by one host reaches the other's reader.
func (n *FakeNet) delivers(from, to string) bool {
	return n.carries(from, to) && !n.frozen[from] && !n.frozen[to]
}

func (n *FakeNet) latency(from, to string) time.Duration {
	d, ok := n.delay[link{from, to}]
	if !ok {
		d = n.standard
	}
	if n.jitter > 0 {
		d += time.Duration(n.rng.Int64N(int64(n.jitter)))
	}
	return d
}

func (n *FakeNet) port() int {
	n.nextPort++
	return n.nextPort
}

// Host implements transport.Network for one simulated host, until that host is killed.
type Host struct {
	net  *FakeNet
	name string
	dead bool
}

// Listen implements Network.
func (h *Host) Listen(addr string) (net.Listener, error) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()
	fail := func(err error) (net.Listener, error) {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: fakeAddr(addr), Err: err}
	}
	host, port, err := net.SplitHostPort(addr)
	switch {
	case err != nil:
		return fail(err)
	case h.dead:
		return fail(net.ErrClosed)
	case host != "" && host != h.name && host != "0.0.0.0":
		return fail(syscall.EADDRNOTAVAIL)
	}
	if port == "0" {
		port = strconv.Itoa(n.port())
	}
	addr = net.JoinHostPort(h.name, port)
	if n.listeners[addr] != nil {
		return fail(syscall.EADDRINUSE)
	}
	l := &fakeListener{host: h, addr: fakeAddr(addr), wake: sync.NewCond(&n.mu)}
	n.listeners[addr] = l
	n.change.Broadcast()
	return l, nil
}

// Dial implements Network.
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, fakeDialTimeout)
	defer cancel()
	c, err := h.dial(ctx, addr)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: fakeAddr(addr), Err: err}
	}
	return c, nil
}

func (h *Host) dial(ctx context.Context, addr string) (net.Conn, error) {
	n, to := h.net, hostOf(addr)
	n.mu.Lock()
	rtt := n.latency(h.name, to) + n.latency(to, h.name)
	n.mu.Unlock()
	if rtt > 0 {
		t := time.NewTimer(rtt)
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	stop := context.AfterFunc(ctx, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.change.Broadcast()
	})
	defer stop()
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case h.dead:
			return nil, net.ErrClosed
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case n.hosts[to] == nil:
			return nil, fmt.Errorf("%s: %w", to, errNoHost)
		case n.frozen[h.name] || !n.carries(h.name, to) || !n.carries(to, h.name):
		case n.listeners[addr] == nil:
			return nil, os.NewSyscallError("connect", syscall.ECONNREFUSED)
		case len(n.listeners[addr].backlog) < fakeBacklog:
			return n.connect(h.name, n.listeners[addr]), nil
		}
		n.change.Wait()
	}
}

// connect creates both ends of a connection, adds the server's end to the listener's backlog, and returns the client's
// end.
func (n *FakeNet) connect(from string, l *fakeListener) *fakeConn {
	local := fakeAddr(net.JoinHostPort(from, strconv.Itoa(n.port())))
	there, back := newStream(n, from, l.host.name), newStream(n, l.host.name, from)
	client := &fakeConn{net: n, local: local, remote: l.addr, in: back, out: there}
	server := &fakeConn{net: n, local: l.addr, remote: local, in: there, out: back}
	client.peer, server.peer = server, client
	n.conns[client], n.conns[server] = struct{}{}, struct{}{}
	l.backlog = append(l.backlog, server)
	l.wake.Broadcast()
	return client
}

type fakeListener struct {
	host    *Host
	addr    fakeAddr
	wake    *sync.Cond
	backlog []*fakeConn
	closed  bool
}

// Accept implements net.Listener.
func (l *fakeListener) Accept() (net.Conn, error) {
	n := l.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		if l.closed {
			return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
		}
		if len(l.backlog) > 0 && !n.frozen[l.host.name] {
			c := l.backlog[0]
			l.backlog = l.backlog[1:]
			n.change.Broadcast()
			return c, nil
		}
		l.wake.Wait()
	}
}

// Close implements net.Listener.
func (l *fakeListener) Close() error {
	l.host.net.mu.Lock()
	defer l.host.net.mu.Unlock()
	if l.closed {
		return net.ErrClosed
	}
	l.close()
	return nil
}

func (l *fakeListener) close() {
	l.closed = true
	n := l.host.net
	delete(n.listeners, string(l.addr))
	for _, c := range l.backlog {
		c.finish(syscall.ECONNRESET)
	}
	l.backlog = nil
	l.wake.Broadcast()
	n.change.Broadcast()
}

// Addr implements net.Listener.
func (l *fakeListener) Addr() net.Addr { return l.addr }

type fakeAddr string

func (a fakeAddr) Network() string { return "tcp" }
func (a fakeAddr) String() string  { return string(a) }

func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}
